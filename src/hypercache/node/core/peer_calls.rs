//! Requests to other nodes outside the coordinator's lanes. Connections are opened when first
//! needed, and kept for the next request.

use std::cell::RefCell;
use std::collections::HashMap;
use std::io;

use super::Core;
use super::peer_links::address_of;
use crate::cluster::{NodeIx, View};
use crate::peers::client::{Client, Dialing};
use crate::peers::{RECEIVER, SENDER};
use crate::runtime::Steering;

/// How many idle connections are kept for each node.
const IDLE_MAX: usize = 2;

pub(super) struct PeerCalls {
    dialing: Dialing,
    idle: RefCell<HashMap<NodeIx, Vec<Client>>>,
}

impl PeerCalls {
    pub(super) fn new(dialing: &Dialing) -> Self {
        Self {
            dialing: dialing.clone(),
            idle: RefCell::default(),
        }
    }

    /// Closes the connections to nodes that have left.
    pub(super) fn follow(&self, view: &View) {
        let mut idle = self.idle.borrow_mut();
        idle.retain(|&node, _| view.node(node).is_some());
    }

    /// Posts `body` to `path`, and returns the body of the answer. The node may get it twice.
    pub(super) async fn post(
        &self,
        core: &Core,
        node: NodeIx,
        path: &str,
        body: &[u8],
    ) -> io::Result<Vec<u8>> {
        // An idle core would not time the request out.
        core.note_activity();
        let (mut client, mut request) = self.prepare(core, node, path, body.len())?;
        request.extend_from_slice(body);
        let answer = client.exchange(request).await;
        let mut idle = self.idle.borrow_mut();
        let idle = idle.entry(node).or_default();
        if idle.len() < IDLE_MAX {
            idle.push(client);
        }
        answer
    }

    /// A client for the node, and the head of its request.
    fn prepare(
        &self,
        core: &Core,
        node: NodeIx,
        path: &str,
        body_len: usize,
    ) -> io::Result<(Client, Vec<u8>)> {
        let view = core.view();
        let peer = view.node(node).ok_or(io::ErrorKind::NotFound)?;
        let steering = Steering {
            listener: core.id.index() as u16,
            listeners: core.cores.get() as u16,
        };
        let address = address_of(peer);
        let kept = self.idle.borrow_mut().get_mut(&node).and_then(Vec::pop);
        let open = || Client::new(self.dialing.clone(), address.clone(), Some(steering));
        let mut client = kept.unwrap_or_else(open);
        client.set_address(&address);
        let target = format!("{path}?{RECEIVER}{}&{SENDER}{}", peer.hash, view.process());
        let head = client.head("POST", &target, body_len);
        Ok((client, head))
    }
}
