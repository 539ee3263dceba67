//! Sends membership messages to other nodes.
//!
//! A message that cannot be sent is lost, as the protocol allows. Connections are kept to members
//! only: their descriptors would pile up with every node that comes and goes.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use super::Control;
use crate::cluster::View;
use crate::cluster::membership::{Confirmation, Kind, Message as Gossip};
use crate::peers::MEMBERSHIP_PATH;
use crate::peers::address::PeerAddress;
use crate::peers::answer::Unreadable;
use crate::peers::client::Client;
use crate::runtime;

/// Messages in flight to one address.
const SENDS_MAX: usize = 8;

/// How long it may take to resolve a seed's name and connect, while this node knows no other way to
/// its cluster. A slow resolver is slow each time.
const SEED_TIMEOUT: Duration = Duration::from_secs(5);

impl Control {
    /// Sends a message, unless [`SENDS_MAX`] are in flight to that address.
    pub(super) fn send(self: &Rc<Self>, to: Arc<str>, ip: Option<IpAddr>, message: &Gossip) {
        let latest = || Rc::clone(&self.clearing.broadcast.borrow());
        let broadcast = message.wants_confirmation.then(latest);
        let Some(idle) = self.contacts.borrow_mut().begin(&to) else {
            broadcast.iter().for_each(|broadcast| broadcast.fail());
            return;
        };
        broadcast.iter().for_each(|broadcast| broadcast.begin());
        let mut body = Vec::new();
        message.encode(&mut body);
        let is_answered = matches!(message.kind, Kind::Ping | Kind::Gossip);
        let control = Rc::clone(self);
        runtime::spawn(async move {
            let address = PeerAddress {
                advertised: Arc::clone(&to),
                observed: ip,
            };
            let mut client = match idle {
                Some(mut client) => {
                    client.set_address(&address);
                    client
                }
                None => {
                    let mut dialing = control.dialing.clone();
                    if ip.is_none() && !control.view().joined() {
                        dialing.timeout = SEED_TIMEOUT.max(dialing.timeout);
                    }
                    Client::new(dialing, address, None)
                }
            };
            let mut request = client.head("POST", MEMBERSHIP_PATH, body.len());
            request.extend_from_slice(&body);
            let answered = client.exchange(request).await;
            let reply = answered.as_ref().ok();
            if let Some(broadcast) = broadcast {
                let confirmation = reply.and_then(|reply| Confirmation::decode(reply).ok());
                if let Some(confirmation) = confirmation {
                    control.membership.borrow_mut().confirm(confirmation);
                }
                // An older release replies with nothing. Any other reply asks for earlier batches.
                broadcast.end(confirmation.is_some() || reply.is_some_and(|it| it.is_empty()));
            }
            let reply = reply.and_then(|reply| Gossip::decode(reply).ok());
            let reply = reply.map(|message| Gossip {
                ip: client.connected_to(),
                ..message
            });
            // Another member has answered; or this node itself, which gives no reply.
            let is_another = match &reply {
                Some(reply) => reply.from.peer_address != to,
                None => is_answered && answered.is_ok(),
            };
            if is_another {
                client.try_other_address();
            }
            let kept = answered.is_ok() && is_member(&control.view(), &to);
            let client = kept.then_some(client);
            control.contacts.borrow_mut().end(&to, client);
            control.note_failure(&to, answered.as_ref().err());
            if let Some(reply) = reply {
                control.receive(reply);
            }
        });
    }

    fn note_failure(self: &Rc<Self>, to: &Arc<str>, error: Option<&io::Error>) {
        let Some(error) = error else {
            self.failures.borrow_mut().remove(to);
            self.membership.borrow_mut().forget_incompatible(to);
            return;
        };
        tracing::debug!(address = %to, %error, "a member did not answer");
        if !self.view().joined() {
            let mut failures = self.failures.borrow_mut();
            failures.insert(Arc::clone(to), error.to_string());
        }
        match error.kind() {
            io::ErrorKind::PermissionDenied => {
                tracing::error!(address = %to, "a peer refuses our token");
            }
            io::ErrorKind::ConnectionRefused => {
                self.drive(|membership, now, rng| membership.refused(now, rng, to));
                self.follow_membership();
            }
            _ if Unreadable::is(error) => self.meet_incompatible(Arc::clone(to)),
            _ => {}
        }
    }

    pub(super) fn meet_incompatible(self: &Rc<Self>, address: Arc<str>) {
        if self.drive(|membership, now, _| membership.meet_incompatible(now, Arc::clone(&address)))
        {
            tracing::error!(
                %address,
                placement = self.node.settings.placement.name(),
                "incompatible peer: it runs a release that cannot form a cluster with this one, or has another HYPERCACHE_PLACEMENT"
            );
        }
        self.follow_membership();
    }
}

fn is_member(view: &View, address: &str) -> bool {
    view.nodes().any(|(_, node)| &*node.peer_address == address)
}

pub(super) struct Contacts<C>(BTreeMap<Arc<str>, Contact<C>>);

struct Contact<C> {
    sending: usize,
    /// Open connections that are not in use. A new one is opened only when there is none, so they are
    /// never more than [`SENDS_MAX`].
    idle: Vec<C>,
}

impl<C> Default for Contacts<C> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<C> Contacts<C> {
    /// Begins to send to an address, over an idle connection if there is one. `None` when
    /// [`SENDS_MAX`] messages are in flight there.
    fn begin(&mut self, to: &Arc<str>) -> Option<Option<C>> {
        let contact = self.0.entry(Arc::clone(to)).or_insert_with(|| Contact {
            sending: 0,
            idle: Vec::new(),
        });
        if contact.sending >= SENDS_MAX {
            return None;
        }
        contact.sending += 1;
        Some(contact.idle.pop())
    }

    /// A message is no longer in flight. Its connection is kept if it is given. If not, the idle
    /// ones are closed too: what has broken one has most likely broken them all.
    fn end(&mut self, to: &str, connection: Option<C>) {
        let Some(contact) = self.0.get_mut(to) else {
            return;
        };
        contact.sending -= 1;
        match connection {
            Some(connection) => contact.idle.push(connection),
            None => contact.idle.clear(),
        }
        if contact.sending == 0 && contact.idle.is_empty() {
            self.0.remove(to);
        }
    }

    pub(super) fn sending(&self) -> bool {
        self.0.values().any(|contact| contact.sending > 0)
    }

    /// Closes the idle connections to all other addresses.
    pub(super) fn retain(&mut self, is_member: impl Fn(&str) -> bool) {
        self.0.retain(|address, contact| {
            if is_member(address) {
                return true;
            }
            contact.idle.clear();
            contact.sending > 0
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_idle_connection_is_used_again_and_one_that_failed_takes_the_others_along() {
        let to = Arc::from("a:1");
        let mut contacts = Contacts::default();
        assert_eq!(contacts.begin(&to), Some(None));
        assert_eq!(contacts.begin(&to), Some(None));
        contacts.end(&to, Some("first"));
        contacts.end(&to, Some("second"));
        assert!(!contacts.sending());
        assert_eq!(contacts.begin(&to), Some(Some("second")));
        contacts.end(&to, None);
        assert!(contacts.0.is_empty());
    }

    #[test]
    fn no_more_messages_are_in_flight_to_one_address_than_may_be() {
        let to = Arc::from("a:1");
        let mut contacts = Contacts::<()>::default();
        let begun = (0..2 * SENDS_MAX).filter(|_| contacts.begin(&to).is_some());
        assert_eq!(begun.count(), SENDS_MAX);
        contacts.end(&to, None);
        assert!(contacts.begin(&to).is_some());
    }

    #[test]
    fn nothing_is_kept_of_an_address_that_is_no_members() {
        let (member, gone) = (Arc::from("member:1"), Arc::from("gone:1"));
        let mut contacts = Contacts::default();
        for to in [&member, &gone, &gone] {
            contacts.begin(to);
        }
        contacts.end(&member, Some(()));
        contacts.end(&gone, Some(()));
        contacts.retain(|address| address == &*member);
        assert!(contacts.sending(), "one is still in flight");
        assert_eq!(
            contacts.begin(&gone),
            Some(None),
            "its connection is closed"
        );
        contacts.end(&gone, None);
        contacts.end(&gone, None);
        assert_eq!(contacts.0.keys().collect::<Vec<_>>(), [&member]);
    }
}
