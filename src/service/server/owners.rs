//! Who owns a key, and who is in the cluster: pure functions of membership.

use std::borrow::Cow;

use serde::{Serialize, Serializer};

use crate::clock::Origin;
use crate::cluster::View;
use crate::hash::{KeyHash, PartitionId};
use crate::http::{Head, Status, local_port};
use crate::namespace;
use crate::server::ResponseWriter;
use crate::server::response::as_text;

/// The ids of a partition's owners, the primary first.
#[derive(Clone, Copy, Debug)]
pub struct OwnerIds<'a> {
    view: &'a View,
    partition: PartitionId,
}

impl<'a> OwnerIds<'a> {
    /// The owners of a key in stored form.
    pub fn of(view: &'a View, key: &[u8]) -> Self {
        Self::of_hash(view, KeyHash::of(key))
    }

    pub fn of_hash(view: &'a View, hash: KeyHash) -> Self {
        let partition = hash.partition();
        Self { view, partition }
    }

    pub fn iter(self) -> impl Iterator<Item = &'a str> {
        self.view.owner_ids(self.partition)
    }
}

impl Serialize for OwnerIds<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(self.iter())
    }
}

/// The API's name for the node that wrote an item: its id, or the id's hash in hexadecimal if the
/// node has left and its id is no longer known.
pub fn origin_name(view: &View, origin: Origin) -> Cow<'_, str> {
    match view.origin_name(origin) {
        Some(id) => Cow::Borrowed(id),
        None => Cow::Owned(origin.node().to_string()),
    }
}

#[derive(Serialize)]
struct Owners<'a> {
    key: Cow<'a, str>,
    owners: OwnerIds<'a>,
    node: &'a str,
}

/// The body of `/cluster/members`. Field names are a contract with monitors and clients.
#[derive(Serialize)]
pub struct Members<'a> {
    replication: usize,
    #[serde(rename = "virtualNodes")]
    virtual_nodes: u32,
    members: Vec<Member<'a>>,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Member<'a> {
    #[serde(rename = "ID")]
    id: &'a str,
    /// The peer listener's address.
    address: &'a str,
    state: &'static str,
    incarnation: u64,
    #[serde(flatten)]
    for_clients: Option<ForClients<'a>>,
}

/// Lowercase fields for another generation of clients. Served only on the client listener.
#[derive(Serialize)]
struct ForClients<'a> {
    id: &'a str,
    /// The client listener's address.
    address: &'a str,
    state: &'static str,
    incarnation: u64,
}

impl<'a> Members<'a> {
    /// The members of a view, with their peer addresses.
    pub fn of(view: &'a View) -> Self {
        let members = view.members().into_iter().map(|node| Member {
            id: &node.id,
            address: &node.peer_address,
            state: node.state.name(),
            incarnation: node.incarnation,
            for_clients: None,
        });
        Self {
            replication: view.replication(),
            virtual_nodes: view.virtual_nodes(),
            members: members.collect(),
        }
    }
}

/// Responds with the owners of a key in stored form.
pub fn owners(key: &[u8], writer: &mut ResponseWriter<'_>) {
    let body = Owners {
        key: as_text(namespace::split(key).1),
        owners: OwnerIds::of(writer.context.view, key),
        node: &writer.context.settings.node_id,
    };
    writer.json(Status::Ok, &body);
}

/// Responds with the cluster's members.
///
/// If `Host` is a localhost port that no member uses, the client came through a port mapping or
/// tunnel and cannot reach the members' addresses. Every `address` is then empty, so the client
/// keeps the one it has. Omitting the field would make Go's case-insensitive decoder use `Address`.
pub fn members(head: &Head<'_>, writer: &mut ResponseWriter<'_>) {
    let view = writer.context.view;
    let nodes = view.members();
    let is_tunnelled = head.rare.local_port.is_some_and(|port| {
        let mut addresses = nodes.iter().map(|node| &node.client_address);
        !addresses.any(|address| local_port(address.as_bytes()) == Some(port))
    });
    let mut members = Members::of(view);
    for (member, node) in members.members.iter_mut().zip(&nodes) {
        member.for_clients = Some(ForClients {
            id: member.id,
            address: if is_tunnelled {
                ""
            } else {
                &node.client_address
            },
            state: member.state,
            incarnation: member.incarnation,
        });
    }
    writer.json(Status::Ok, &members);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_writer_that_is_no_member_keeps_one_name() {
        let view = View::alone("here", 1, 8);
        assert_eq!(origin_name(&view, Origin::of("here", 3)), "here");
        let name = origin_name(&view, Origin::of("gone", 3));
        assert_eq!(name, origin_name(&view, Origin::of("gone", 4)));
        assert!(name.len() == 6 && name.bytes().all(|byte| byte.is_ascii_hexdigit()));
    }
}
