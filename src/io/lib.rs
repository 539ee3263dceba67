//! What touches the operating system and the wire: the runtime below the cores, HTTP/1.1 and TLS.
//! Nothing here knows about caches.
//!
//! ```text
//! http_client ► tls ► http ► runtime
//! ```

pub mod http;
pub mod http_client;
pub mod runtime;
pub mod tls;

pub use hypercache_data::*;
