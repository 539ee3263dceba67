//! What the measuring program shares with the tests of the node: servers and clusters, a client, loads
//! that are timed or checked. perf/README.md tells what is measured.

pub mod chance;
pub mod checked;
pub mod http;
pub mod load;
pub mod protocol;
pub mod report;
pub mod servers;
pub mod socket;
