//! Reads `HYPERCACHE_MEMBERS_FILE`.

use std::path::Path;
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
        self.members_file.as_deref().map_or(Ok(Vec::new()), read)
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
