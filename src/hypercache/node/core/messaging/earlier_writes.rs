//! Has a write's messages wait for those of the key's earlier writes on other nodes. See [`Unsent`](crate::cluster::pubsub::Unsent).

use std::iter::once;
use std::rc::Rc;
use std::time::Duration;

use super::Messaging;
use crate::clock::Version;
use crate::cluster::NodeIx;
use crate::cluster::pubsub::{Inquiry, Oldest};
use crate::commit_order::{Ticket, unsent};
use crate::node::core::peers::Replies;
use crate::peers::UNSENT_PATH;
use crate::runtime;

/// The pause before a node is asked again.
const PAUSE: Duration = Duration::from_millis(1);

impl Messaging {
    /// Takes one round trip, unless another node has such messages. It waits for those for at most the peer timeout.
    pub(super) async fn follow_earlier_writes(self: &Rc<Self>, ticket: &Ticket) {
        let Some((id, version)) = ticket.write() else {
            return;
        };
        let Some((inquiry, mut cleared)) = unsent().inquiry(id) else {
            return;
        };
        let mut answers = Replies::new();
        for node in self.pubsub.prompt_nodes(self.env.uptime_ms()) {
            answers.ask(Rc::clone(self).await_sent(node, inquiry, version));
        }
        while let Some(sent) = answers.next().await {
            cleared = cleared.min(sent);
        }
        unsent().clear(id, cleared);
    }

    /// Waits until a node has sent the messages of the versions below `version`, or is late. Returns how far it has got.
    async fn await_sent(
        self: Rc<Self>,
        node: NodeIx,
        mut inquiry: Inquiry,
        version: Version,
    ) -> Version {
        let deadline = self.env.started.elapsed() + self.env.node.settings.peer_timeout;
        while self.env.started.elapsed() < deadline {
            let mut answer = (self.peers).ask_each(once(node), UNSENT_PATH, &inquiry.encode());
            let answer = runtime::timeout(self.pubsub.wait, answer.next()).await;
            match answer.and_then(|it| Oldest::decode(&it?.ok()?).ok()) {
                Some(oldest) if oldest.version < version => inquiry = oldest.again,
                Some(oldest) => return oldest.version,
                None => break,
            }
            runtime::sleep(PAUSE).await;
        }
        Version::MAX
    }
}
