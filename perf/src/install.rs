//! The install under test: five nodes with the default settings, in three zones.

use std::io;

use crate::servers::{Cluster, EVERY_CPU, Settings};

const NODES: usize = 5;
const ZONES: usize = 3;

/// The nodes of the install, not started yet.
pub fn cluster(settings: Settings) -> io::Result<Cluster> {
    let mut cluster = Cluster::new(NODES, EVERY_CPU, settings)?;
    cluster.zones = ZONES;
    Ok(cluster)
}
