//! A CPU limit that differs from the one that the node started with, and what to do about it.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The limits are quotas in CPUs, or `None` without a quota. Nodes exchange this as JSON.
#[derive(Clone, Copy, Debug, PartialEq, Deserialize, Serialize)]
pub struct CpuLimitChange {
    pub from: Option<f64>,
    pub to: Option<f64>,
    pub cores: usize,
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
        let cpus = self.to.unwrap_or(f64::INFINITY);
        if cpus < 1.0 {
            write!(f, "raise the limit to {cores}, or clients wait under load")
        } else if cpus < cores as f64 {
            write!(
                f,
                "raise the limit to {cores}, or restart the node with fewer cores"
            )
        } else if cpus < (cores + 1) as f64 {
            f.write_str("a restart would not change that")
        } else {
            f.write_str("restart it to run more")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
            let (from, cores) = (Some(2.0), 2);
            let text = CpuLimitChange { from, to, cores }.to_string();
            assert!(text.ends_with(advice), "{text}");
        }
    }
}
