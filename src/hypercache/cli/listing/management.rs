//! Lists keys through `GET /internal/keys` on the management listener of every node.
//!
//! Each node lists its own replicas, in the order of positions. The node that is furthest behind
//! is asked next, so only a few pages are held while duplicates are removed.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;

use super::pages::{Lister, is_lossy};
use super::{Key, prefixes};
use crate::cli::failure::Failure;
use crate::cli::server::{Generation, Server};
use crate::hash::Placement;
use crate::namespace::Namespace;
use crate::store::Position;

#[derive(Deserialize)]
struct Config {
    node: String,
}

#[derive(Deserialize)]
struct Page {
    /// Stored keys as lossy text.
    keys: Vec<String>,
    next_cursor: Option<usize>,
    /// Absent in releases that have only hash placement.
    placement: Option<String>,
}

pub fn list(lister: &mut Lister<'_>, given: &[Server]) -> Result<(), Failure> {
    let others = other_members(lister, given)?;
    let mut cursors: Vec<(Position, &Server)> = given
        .iter()
        .chain(&others)
        .map(|node| (Position::START, node))
        .collect();
    let mut pending: BTreeMap<Position, BTreeSet<Key>> = BTreeMap::new();
    let mut has_markers = false;
    while let Some((cursor, node)) = cursors.iter_mut().min_by_key(|(cursor, _)| *cursor) {
        let later = pending.split_off(cursor);
        lister.found(
            std::mem::replace(&mut pending, later)
                .into_values()
                .flatten(),
        )?;
        lister.observer.progress(cursor.share());
        let Some(number) = cursor.cursor() else {
            break;
        };
        let response =
            node.send_retrying("GET", &format!("/internal/keys?cursor={number}"), &[], &[])?;
        let malformed = response.malformed();
        let page: Page = response.json()?;
        let next = page.next_cursor.map_or(Position::END, Position::of_cursor);
        let placement = match page.placement.as_deref() == Some(Placement::Slots.name()) {
            true => Placement::Slots,
            false => Placement::Hash,
        };
        *cursor = Some(next).filter(|next| next > cursor).ok_or(malformed)?;
        for stored in &page.keys {
            let marked = stored.strip_prefix(char::REPLACEMENT_CHARACTER);
            let marked = marked.filter(|_| lister.generation > Generation::Plain);
            has_markers |= marked.is_some();
            match marked.map_or(Some((Namespace::DEFAULT, stored.as_str())), in_namespace) {
                Some((namespace, text)) if is_lossy(text) => lister.found_lossy(namespace, text)?,
                Some((namespace, text)) => {
                    let hash = placement.hash(&namespace.stored(text.as_bytes()));
                    let bytes = text.into();
                    pending
                        .entry(Position::of(hash))
                        .or_default()
                        .insert(Key { namespace, bytes });
                }
                None => {}
            }
        }
    }
    // A key that begins with a byte that is not UTF-8 looks like one with a namespace marker.
    if has_markers && lister.filter.has_namespace(&Namespace::DEFAULT) {
        let looks_marked = |text: &str| text.starts_with(char::REPLACEMENT_CHARACTER);
        for first in 0x80..=u8::MAX {
            prefixes::list(lister, Namespace::DEFAULT, &[first], &looks_marked)?;
        }
    }
    Ok(())
}

/// Splits what follows the marker of a [stored key](crate::namespace).
fn in_namespace(marked: &str) -> Option<(Namespace, &str)> {
    let (length, rest) = marked.split_at_checked(1)?;
    let (name, key) = rest.split_at_checked(usize::from(length.as_bytes()[0]))?;
    Some((Namespace::parse(name.as_bytes())?, key))
}

/// Finds the members whose listeners are not given: on their own hosts, at the port of the first.
fn other_members(lister: &mut Lister<'_>, given: &[Server]) -> Result<Vec<Server>, Failure> {
    let mut known = BTreeSet::new();
    for node in given {
        let id = id_of(node)?;
        if !lister.members.iter().any(|member| member.id == id) {
            return Err(Failure::Usage(format!(
                "--source-management: {} is node {id}, which is no member of the source",
                node.url()
            )));
        }
        known.insert(id);
    }
    let (mut others, mut dead) = (Vec::new(), Vec::new());
    for member in lister
        .members
        .iter()
        .filter(|member| !known.contains(&member.id))
    {
        if member.state == "dead" {
            dead.push(member.id.clone());
            continue;
        }
        let host = member
            .peer_address
            .rsplit_once(':')
            .map_or("", |(host, _)| host);
        let node = given[0].on_host(host);
        let why = match id_of(&node) {
            Ok(id) if id == member.id => {
                others.push(node);
                continue;
            }
            Ok(id) => format!("{} is node {id}", node.url()),
            Err(failure) => failure.to_string(),
        };
        let id = &member.id;
        return Err(Failure::Failed(format!(
            "give --source-management for node {id} too: {why}"
        )));
    }
    lister.check_silent(&dead)?;
    Ok(others)
}

fn id_of(node: &Server) -> Result<String, Failure> {
    match node.get("/config")? {
        response if response.status == 404 => Err(node.wrong_listener("management", 8081)),
        response => Ok(response.json::<Config>()?.node),
    }
}
