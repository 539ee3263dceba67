//! What every listener of a node needs, whatever it speaks: connections, calls to peers, settings,
//! credentials and telemetry.
//!
//! ```text
//! server ► peers ► settings ► auth ► telemetry
//! ```

pub mod auth;
pub mod peers;
pub mod server;
pub mod settings;
pub mod telemetry;

pub use hypercache_io::*;
