//! Authentication and authorization: who a caller is, and what it may do.
//!
//! ```text
//! request -> Credentials -> Authenticator (one per core) -> Granted | Refused | Unverified
//!                               |   ^                                           |
//!                          Policy   +---------- Outcome <- off the cores <- Check
//! ```
//!
//! [`Policy`] lists the known callers. It is immutable, and is replaced when a file or the OIDC
//! keys change. Each core's [`Authenticator`] tries a request's credentials in order (bearer token,
//! HTTP Basic, client certificate, identity token) and caches the first match per connection.
//!
//! This logic does no I/O and takes the time as an argument. Slow work (bcrypt, signatures) is
//! returned as a [`Check`], runs on another thread, and comes back as an [`Outcome`].
//!
//! **Secrets.** Tokens are stored and looked up as keyed hashes. Only this process knows the key, so neither
//! its memory nor the time of a lookup reveals a token. No secret appears in a log, an error or a `Debug`
//! text.
//!
//! **Overload.** The credential cache is bounded, and a miss is verified again. If too many checks
//! are queued, the request fails closed with 503.
//!
//! **Reloads.** Cache entries are valid for one policy number. A removed credential therefore stops
//! working on the next request, even on open connections.

pub mod authenticator;
pub mod credentials;
pub mod identity;
pub mod mistakes;
mod names;
pub mod oidc;
pub mod policy;
pub mod secret;
pub mod text_file;
pub mod token_file;

pub use authenticator::{Authenticator, Caller, Check, Decision, Login, Outcome, Refusal};
pub use credentials::Credentials;
pub use identity::{Identity, PartialScope, Scope, Scopes};
pub use policy::Policy;
