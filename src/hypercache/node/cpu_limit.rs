//! A CPU limit that differs from the one that the node started with, and what to do about it.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The limits are quotas in CPUs, or `None` without a quota. Nodes exchange this as JSON.
#[derive(Clone, Copy, Debug, PartialEq, Deserialize, Serialize)]
pub struct CpuLimitChange {
    pub from: Option<f64>,
    pub to: Option<f64>,
    pub cores: usize,
    /// How many CPUs the node may run on, whatever its limit. `None` if its release does not tell that.
    pub cpus: Option<usize>,
    /// Whether `HYPERCACHE_CORES` fixes the number of cores.
    #[serde(default)]
    pub are_cores_set: bool,
}

/// Continues a sentence whose subject is the limit, in the log and in the verdict.
impl fmt::Display for CpuLimitChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [from, to] =
            [self.from, self.to].map(|it| it.map_or("none".into(), |it| it.to_string()));
        let (cores, s) = (self.cores, if self.cores == 1 { "" } else { "s" });
        write!(
            f,
            "changed from {from} to {to}, and the node still runs {cores} core{s}: "
        )?;
        let limit = self.to.unwrap_or(f64::INFINITY);
        if limit < 1.0 {
            write!(f, "raise the limit to {cores}, or clients wait under load")
        } else if limit < cores as f64 {
            let fewer = match self.are_cores_set {
                true => "lower HYPERCACHE_CORES",
                false => "restart the node with fewer cores",
            };
            write!(f, "raise the limit to {cores}, or {fewer}")
        } else if limit < (cores + 1) as f64 {
            f.write_str("a restart would not change that")
        } else if self.cpus.is_some_and(|cpus| cpus <= cores) {
            f.write_str("a restart would not change that, because it has no further CPU")
        } else if self.are_cores_set {
            f.write_str("raise HYPERCACHE_CORES to run more")
        } else {
            f.write_str("restart it to run more")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RAISED: CpuLimitChange = CpuLimitChange {
        from: Some(2.0),
        to: Some(4.0),
        cores: 2,
        cpus: Some(8),
        are_cores_set: false,
    };

    #[test]
    fn no_restart_is_advised_that_would_add_no_core() {
        let (cpus, are_cores_set) = (Some(2), true);
        for (change, advice) in [
            (CpuLimitChange { cpus, ..RAISED }, "it has no further CPU"),
            (
                CpuLimitChange {
                    are_cores_set,
                    ..RAISED
                },
                "raise HYPERCACHE_CORES to run more",
            ),
        ] {
            assert!(change.to_string().ends_with(advice), "{change}");
        }
    }

    #[test]
    fn the_advice_fits_the_new_limit() {
        for (to, advice) in [
            (
                Some(0.35),
                "raise the limit to 2, or clients wait under load",
            ),
            (Some(1.5), "or restart the node with fewer cores"),
            (Some(2.5), "a restart would not change that"),
            (Some(3.0), "restart it to run more"),
            (
                None,
                "from 2 to none, and the node still runs 2 cores: restart it to run more",
            ),
        ] {
            let text = CpuLimitChange { to, ..RAISED }.to_string();
            assert!(text.ends_with(advice), "{text}");
        }
    }
}
