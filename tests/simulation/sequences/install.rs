//! The installs on which sequences run: the chart's examples, as they are and after growing.

use hypercache_data::cluster::rng::Rng;

use super::pick;

pub const ZONES: usize = 3;
/// The chart lists so many pods, and calls those optional that it has not asked for.
pub const PODS_MAX: usize = 12;
pub const COPIES: usize = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Install {
    pub pods: usize,
    pub seeds: usize,
    pub has_snapshots: bool,
    /// Whether the pods have a list of members. Those of a release that `kubectl scale` has grown lack it.
    pub has_list: bool,
    /// Whether the scheduler has put pods 0 and 2 into one zone. The zones are even all the same.
    pub seeds_share_zone: bool,
}

pub const RECOMMENDED: Install = Install {
    pods: 6,
    seeds: 5,
    has_snapshots: false,
    has_list: true,
    seeds_share_zone: false,
};
pub const THREE_PODS: Install = Install {
    pods: 3,
    seeds: 3,
    ..RECOMMENDED
};

impl Install {
    pub const fn with_snapshots(self) -> Self {
        Self {
            has_snapshots: true,
            ..self
        }
    }

    /// Any install of one of these sizes.
    pub fn sample(rng: &mut Rng, sizes: &[usize]) -> Self {
        let pods = pick(rng, sizes);
        Self {
            pods,
            seeds: pick(rng, &[THREE_PODS, RECOMMENDED]).seeds.min(pods),
            has_snapshots: rng.below(2) == 0,
            has_list: true,
            seeds_share_zone: pods > ZONES && rng.below(3) == 0,
        }
    }

    /// The zone of each pod, also of those that may be added.
    pub fn zones(self) -> Vec<usize> {
        let mut zones = Vec::from_iter((0..PODS_MAX).map(|pod| pod % ZONES));
        if self.seeds_share_zone {
            zones.swap(2, 3);
        }
        zones
    }
}

#[test]
fn the_installs_are_the_examples_of_the_chart() {
    let files = [
        include_str!("../../../chart/hypercache/values.yaml"),
        include_str!("../../../chart/hypercache/examples/recommended.yaml"),
        include_str!("../../../chart/hypercache/examples/three-pods.yaml"),
    ];
    for (install, files) in [(RECOMMENDED, &files[..2]), (THREE_PODS, &files[..])] {
        let value = |section: &str, key: &str| {
            let value_in = |file: &&'static str| {
                let (_, rest) = file.split_once(&format!("\n{section}:"))?;
                let mut lines = rest
                    .lines()
                    .take_while(|it| !it.starts_with(char::is_alphabetic));
                lines.find_map(|it| it.trim().strip_prefix(key))
            };
            files.iter().rev().find_map(value_in).unwrap()
        };
        let number = |section, key| value(section, key).parse::<usize>().unwrap();
        assert_eq!(install.pods, number("replicaCount", ""));
        assert_eq!(install.seeds, number("cluster", "seedPods: "));
        assert_eq!(COPIES, number("cluster", "replicationFactor: "));
        assert_eq!(PODS_MAX, number("autoscaling", "maxReplicas: "));
        assert_eq!(
            install.has_snapshots.to_string(),
            value("snapshots", "enabled: ")
        );
    }
}
