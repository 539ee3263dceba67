//! Measures a core: latency, stalls, samples of its use, and traces. Nothing here changes a response.

pub mod costs;
pub mod meter;
pub mod ranking;
pub mod sampling;
pub mod spans;
mod stalls;
