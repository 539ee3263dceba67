//! Identity tokens: which are accepted, and how the issuer's keys are fetched.

mod fetch;
mod providers;
mod tokens;
