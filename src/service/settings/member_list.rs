//! The other nodes of an install: those in `HYPERCACHE_MEMBERS_FILE`, and the seeds.

use std::path::Path;
use std::sync::Arc;
use std::{fs, io};

use super::value::seed;
use super::{Settings, SettingsError};
use crate::auth::text_file;
use crate::cluster::membership::{ListedNode, MEMBERS_MAX};

impl Settings {
    /// The nodes that the file lists now. Only a file that was not asked for may be missing.
    pub fn listed_nodes(&self) -> Result<Vec<ListedNode>, SettingsError> {
        let read = |path: &Path| {
            let nodes = match fs::read(path) {
                Err(error) if is_absent(&error) && !self.is_members_file_set => Ok(Vec::new()),
                Err(error) => Err(error.to_string()),
                Ok(bytes) => text_file::decode(&bytes).and_then(|text| parse(&text)),
            };
            nodes.map_err(|why| {
                SettingsError(format!(
                    "HYPERCACHE_MEMBERS_FILE: {}: {why}",
                    path.display()
                ))
            })
        };
        let mut nodes = self.members_file.as_deref().map_or(Ok(Vec::new()), read)?;
        for node in &mut nodes {
            if let Some(address) = self.in_own_namespace(&node.id, &node.address) {
                node.address = address;
            }
        }
        Ok(nodes)
    }

    /// Has the seeds follow a StatefulSet that was [copied to another namespace](Self::in_own_namespace).
    pub(super) fn move_seeds_to_own_namespace(&mut self) {
        let mut seeds = std::mem::take(&mut self.seeds);
        for seed in &mut seeds {
            let id = seed.id.as_deref();
            if let Some(address) = id.and_then(|id| self.in_own_namespace(id, &seed.address)) {
                self.warnings.push(format!(
                    "HYPERCACHE_SEEDS: {} is a pod of this StatefulSet in another namespace; using {address}",
                    seed.address
                ));
                seed.address = address;
            }
        }
        self.seeds = seeds;
    }

    /// The right address of a pod of this node's StatefulSet, if `address` has another namespace.
    ///
    /// Kustomize or a restore copies a release with the original's namespace in its lists, and Kubernetes expands no
    /// variable in a file. The pods of both have the same IDs, so they can never be one cluster.
    fn in_own_namespace(&self, id: &str, address: &str) -> Option<Arc<str>> {
        let own_address = self.dist_addr.to_string();
        let own = PodAddress::parse(&self.node_id, &own_address)?;
        let other = PodAddress::parse(id, address)?;
        let is_copied = other.namespace != own.namespace
            && (other.stateful_set, other.service, other.rest)
                == (own.stateful_set, own.service, own.rest);
        is_copied.then(|| format!("{id}.{}.{}.{}", own.service, own.namespace, own.rest).into())
    }

    /// The IDs of the seeds that have one.
    pub fn seed_ids(&self) -> impl Iterator<Item = &Arc<str>> {
        self.seeds.iter().filter_map(|seed| seed.id.as_ref())
    }

    /// Of how many nodes a new cluster would need most. `None` if the seeds have no IDs, or the file is invalid.
    pub fn founding_size(&self) -> Option<usize> {
        let listed = self.listed_nodes().ok()?;
        let required = listed.iter().filter(|it| !it.is_optional).count();
        let are_named = !self.seeds.is_empty() && self.seeds.iter().all(|it| it.id.is_some());
        let others = self
            .seeds
            .iter()
            .filter(|it| it.id.as_deref() != Some(&self.node_id));
        match required {
            0 => are_named.then(|| others.count() + 1),
            _ => Some(required),
        }
    }
}

/// The address that Kubernetes gives a pod of a StatefulSet: `cache-0.service.namespace.svc.cluster.local:7946`.
struct PodAddress<'a> {
    stateful_set: &'a str,
    service: &'a str,
    namespace: &'a str,
    /// From `svc` on, with the port.
    rest: &'a str,
}

impl<'a> PodAddress<'a> {
    /// `None` unless the node's ID is the name of its pod.
    fn parse(id: &str, address: &'a str) -> Option<Self> {
        let [pod, service, namespace, rest] = Vec::from_iter(address.splitn(4, '.'))[..] else {
            return None;
        };
        let (stateful_set, _ordinal) = pod.rsplit_once('-')?;
        (pod == id && rest.split(['.', ':']).next() == Some("svc")).then_some(Self {
            stateful_set,
            service,
            namespace,
            rest,
        })
    }
}

/// A sandbox may deny a path whether or not it exists.
fn is_absent(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::NotFound | io::ErrorKind::PermissionDenied
    )
}

fn parse(text: &str) -> Result<Vec<ListedNode>, String> {
    let mut nodes: Vec<ListedNode> = Vec::new();
    for (number, words) in text_file::lines(text) {
        let words = Vec::from_iter(words);
        if words.is_empty() {
            continue;
        }
        let node = parse_line(&words).ok_or_else(|| {
            format!("line {number}: expected id@host:port, which the word optional may follow")
        })?;
        if nodes.iter().any(|it| it.id == node.id) {
            return Err(format!("line {number}: {} is listed twice", node.id));
        }
        if nodes.len() == MEMBERS_MAX {
            return Err(format!("it lists more than {MEMBERS_MAX} nodes"));
        }
        nodes.push(node);
    }
    // A file that is being written must not pass for an install without a list.
    match nodes.iter().all(|it| it.is_optional) {
        true => Err("it requires no node".to_owned()),
        false => Ok(nodes),
    }
}

fn parse_line(words: &[&str]) -> Option<ListedNode> {
    let (entry, is_optional) = match words {
        [entry] => (seed(entry)?, false),
        [entry, "optional"] => (seed(entry)?, true),
        _ => return None,
    };
    Some(ListedNode {
        id: entry.id?,
        address: entry.address,
        is_optional,
    })
}

#[cfg(test)]
mod tests {
    use std::ffi::OsString;

    use crate::settings::{Invocation, Settings};

    fn pod_in_staging(seed: &str) -> Box<Settings> {
        let own = "--dist-addr=hyc-5.peers.staging.svc.cluster.local:7946";
        let args = [own, "--seeds", seed].map(OsString::from);
        match Settings::from(args, [], "hyc-5").unwrap() {
            Invocation::Run(settings) => settings,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn a_seed_of_the_own_stateful_set_is_in_the_own_namespace() {
        let settings = pod_in_staging("hyc-0@hyc-0.peers.prod.svc.cluster.local:7946");
        let moved = "hyc-0.peers.staging.svc.cluster.local:7946";
        assert_eq!(&*settings.seeds[0].address, moved);
        assert!(settings.warnings.concat().contains(moved));
    }

    #[test]
    fn a_listed_pod_of_the_own_stateful_set_is_in_the_own_namespace() {
        let path = std::env::temp_dir().join(format!("members-{}", std::process::id()));
        std::fs::write(&path, "hyc-4@hyc-4.peers.prod.svc.cluster.local:7946").unwrap();
        let mut settings = pod_in_staging("");
        settings.members_file = Some(path.clone());
        let listed = settings.listed_nodes();
        std::fs::remove_file(path).unwrap();
        let moved = "hyc-4.peers.staging.svc.cluster.local:7946";
        assert_eq!(&*listed.unwrap()[0].address, moved);
    }

    #[test]
    fn other_seeds_keep_their_address() {
        for seed in [
            "hyc-0@hyc-0.peers.staging.svc.cluster.local:7946",
            "old-0@old-0.peers.prod.svc.cluster.local:7946",
            "hyc-0@hyc-0.others.prod.svc.cluster.local:7946",
            "hyc-0@hyc-0.peers.prod.svc.west.example:7946",
            "hyc-0@hyc-0.peers.prod.example:7946",
            "prod-0@hyc-0.peers.prod.svc.cluster.local:7946",
            "hyc-0.peers.prod.svc.cluster.local:7946",
        ] {
            let settings = pod_in_staging(seed);
            let address = seed.rsplit('@').next().unwrap();
            assert_eq!(&*settings.seeds[0].address, address);
            assert_eq!(settings.warnings, [""; 0], "{seed}");
        }
    }
}
