//! Sends membership messages to other nodes.
//!
//! A message that cannot be sent is lost, as the protocol allows.

use std::io;
use std::net::IpAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use super::Control;
use crate::cluster::View;
use crate::cluster::invalidation::RoundId;
use crate::cluster::membership::{Kind, Message as Gossip};
use crate::peers::address::PeerAddress;
use crate::peers::answer::{Misdirected, Unreadable};
use crate::peers::token::{DIGEST, digest};
use crate::peers::{MEMBERSHIP_PATH, receiver};
use crate::runtime;

/// Messages in flight to one address.
pub(super) const SENDS_MAX: usize = 8;

/// How long it may take to resolve a seed's name and connect, while this node knows no other way to
/// its cluster. A slow resolver is slow each time.
const SEED_TIMEOUT: Duration = Duration::from_secs(5);

impl Control {
    /// Sends a message, unless [`SENDS_MAX`] are in flight to that address.
    pub(super) fn send(
        self: &Rc<Self>,
        to: Arc<str>,
        ip: Option<IpAddr>,
        message: &Gossip,
        round: Option<RoundId>,
    ) {
        let (membership, settings) = (&self.membership, &self.node.settings);
        let address = PeerAddress {
            advertised: Arc::clone(&to),
            observed: ip,
        };
        let Some(mut call) = self.gossip.try_begin(&address, SENDS_MAX) else {
            if let Some(round) = round {
                // Later, because the caller is in the middle of the round's other announcements.
                let control = Rc::clone(self);
                runtime::spawn(async move { control.answered(round, None) });
            }
            return;
        };
        let query = receiver::membership_query(&membership.borrow(), settings, &to, |it| {
            self.failures.borrow().get(it) == Some(&Misdirected.to_string())
        });
        let mut body = Vec::new();
        message.encode(&mut body);
        let target = match self.dialing.auth.borrow().token.is_set() {
            true => format!("{MEMBERSHIP_PATH}?{query}&{DIGEST}{}", digest(&body)),
            false => format!("{MEMBERSHIP_PATH}?{query}"),
        };
        let is_answered = matches!(message.kind, Kind::Ping | Kind::Gossip);
        let control = Rc::clone(self);
        runtime::spawn(async move {
            if ip.is_none() && !control.view().joined() {
                call.client.extend_timeout(SEED_TIMEOUT);
            }
            let answered = call.send("POST", &target, &body).await;
            let reply = answered.as_ref().ok();
            if let Some(round) = round {
                control.answered(round, reply.map(|reply| &reply[..]));
            }
            let reply = reply.and_then(|reply| Gossip::decode(reply).ok());
            let reply = reply.map(|message| Gossip {
                ip: call.client.connected_to(),
                ..message
            });
            if let Some(address) = reply.as_ref().and_then(|it| control.too_old_peer(it)) {
                call.close_all();
                return control.meet_incompatible(address);
            }
            // Another member has answered; or this node itself, which gives no reply.
            let is_another = match &reply {
                Some(reply) => reply.from.peer_address != to,
                None => is_answered && answered.is_ok(),
            };
            if is_another {
                call.client.try_other_address();
            }
            // After a refusal, the client remembers to try the other address.
            let keeps_client = answered.as_ref().err().is_none_or(Misdirected::is);
            match keeps_client && is_member(&control.view(), &to) {
                true => call.end(),
                false => call.close_all(),
            }
            control.note_failure(&to, answered.as_ref().err());
            if let Some(reply) = reply {
                control.receive(&reply);
            }
        });
    }

    fn note_failure(self: &Rc<Self>, to: &Arc<str>, error: Option<&io::Error>) {
        (self.node.credential_mismatches).note(to, error, || self.name_at(to));
        let Some(error) = error else {
            self.failures.borrow_mut().remove(to);
            self.membership.borrow_mut().incompatible_mut().forget(to);
            return;
        };
        tracing::debug!(address = %to, %error, "a member did not answer");
        if Misdirected::is(error) {
            return self.note_misdirected(to);
        }
        self.note_for_start(to, error);
        match error.kind() {
            io::ErrorKind::PermissionDenied => {
                tracing::error!(address = %to, "a peer refuses our token");
            }
            io::ErrorKind::ConnectionRefused => {
                self.drive(|membership, now, _| membership.refused(now, to));
                self.follow_membership();
            }
            _ if Unreadable::is(error) => self.meet_incompatible(Arc::clone(to)),
            _ => {}
        }
    }

    /// Keeps why an address did not answer, while this node looks for its cluster.
    fn note_for_start(&self, to: &Arc<str>, error: &io::Error) {
        if !self.view().joined() {
            let mut failures = self.failures.borrow_mut();
            failures.insert(Arc::clone(to), error.to_string());
        }
    }

    /// The ID of the member at an address, or else that address.
    fn name_at(&self, address: &str) -> String {
        let view = self.view();
        let member = view.nodes().find(|(_, it)| &*it.peer_address == address);
        member.map_or(address, |(_, it)| &it.id).to_owned()
    }

    /// Warns once, until the peer answers again.
    fn note_misdirected(&self, to: &Arc<str>) {
        let (view, seeds) = (self.view(), &self.node.settings.seeds);
        let (mut failures, why) = (self.failures.borrow_mut(), Misdirected.to_string());
        if failures.get(to) != Some(&why) {
            failures.retain(|it, _| {
                is_member(&view, it) || seeds.iter().any(|seed| seed.address == *it)
            });
            failures.insert(Arc::clone(to), why);
            tracing::warn!(
                address = %to,
                advice = "if this is a seed that advertises another name, set HYPERCACHE_SEED_ALIASES=true",
                "another node answers at a peer's address: it has another ID or name, and is ignored"
            );
        }
    }

    pub(super) fn too_old_peer(&self, message: &Gossip) -> Option<Arc<str>> {
        self.membership.borrow().too_old_peer(message)
    }

    pub(super) fn meet_incompatible(self: &Rc<Self>, address: Arc<str>) {
        if self.drive(|membership, now, _| membership.meet_incompatible(now, Arc::clone(&address)))
        {
            tracing::error!(
                %address,
                placement = self.node.settings.placement.name(),
                advice = "upgrade all nodes one release at a time until they run 0.12.0 or later, or move the data with `hypercache copy`",
                "incompatible peer: it runs a release that cannot form a cluster with this one, or has another HYPERCACHE_PLACEMENT"
            );
        }
        self.follow_membership();
    }
}

fn is_member(view: &View, address: &str) -> bool {
    view.nodes().any(|(_, node)| &*node.peer_address == address)
}
