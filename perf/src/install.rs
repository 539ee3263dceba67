//! The install under test: the recommended one, or with `HC_INSTALL=defaults` that of the chart's defaults.

use std::io;
use std::path::Path;
use std::process::Command;

use crate::fail;
use crate::servers::{Cluster, EVERY_CPU, Settings, output};

const RECOMMENDED_VALUES: &str = include_str!("../../chart/hypercache/examples/recommended.yaml");

/// The nodes of the install, not started yet.
pub fn cluster(settings: Settings) -> io::Result<Cluster> {
    let (count, zones, cluster_mode) = match std::env::var("HC_INSTALL").as_deref() {
        Err(_) | Ok("recommended") => (6, 3, true),
        Ok("defaults") => (5, 0, false),
        Ok(other) => return fail(format!("HC_INSTALL={other}: use recommended or defaults")),
    };
    let mut cluster = Cluster::new(count, EVERY_CPU, settings)?;
    (cluster.zones, cluster.cluster_mode) = (zones, cluster_mode);
    Ok(cluster)
}

/// The recommended variables, except those that the environment sets or that `build` is too old for.
pub fn recommended_variables(build: &Path) -> io::Result<Vec<(&'static str, &'static str)>> {
    let help = output(Command::new(build).arg("--help"))?;
    let variables = RECOMMENDED_VALUES
        .lines()
        .filter_map(|line| line.trim().split_once(": "))
        .filter(|(name, _)| name.starts_with("HYPERCACHE_"))
        .chain([("HYPERCACHE_PLACEMENT", "slots")])
        .filter(|(name, _)| help.contains(name) && std::env::var_os(name).is_none());
    Ok(variables.collect())
}
