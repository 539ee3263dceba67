//! Reads `HYPERCACHE_MEMBERS_FILE`.

use std::path::Path;
use std::{fs, io};

use super::value::seed;
use super::{Settings, SettingsError};
use crate::cluster::membership::{ListedNode, MEMBERS_MAX};

impl Settings {
    /// The nodes that the file lists now. Only a file that was not asked for may be missing.
    pub fn listed_nodes(&self) -> Result<Vec<ListedNode>, SettingsError> {
        let read = |path: &Path| {
            let nodes = match fs::read_to_string(path) {
                Err(error) if is_absent(&error) && !self.is_members_file_set => Ok(Vec::new()),
                Err(error) => Err(error.to_string()),
                Ok(text) => parse(&text),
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
    for (line, number) in text.lines().map(str::trim).zip(1..) {
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let node = parse_line(line).ok_or_else(|| {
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

fn parse_line(line: &str) -> Option<ListedNode> {
    let (entry, is_optional) = match Vec::from_iter(line.split_whitespace())[..] {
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
