//! Decides whether a restarted node may use its snapshot ([`crate::cluster::snapshot`]).
//!
//! Versions resolve conflicts with other nodes' items, but a delete wins only while some node
//! remembers it. So nodes gossip the **retention horizon**: the time since which the cluster
//! remembers deletes and marks. A node drops an older snapshot before joining. The horizon:
//!
//! ```text
//!                  after three quarters of Config::remember_ms as a member
//!  stands still ─────────────────────────────────────────────► trails the clock by that much
//!        ▲                       all nodes are stopped                       │
//!        └───────────────────────────────────────────────────────────────────┘
//! ```
//!
//! Nothing is forgotten while all nodes drain or are stopped: on restart, deletes and marks get a full
//! retention period again. So nodes stopped together keep their items however long the downtime,
//! but a node that was already away does not. The last quarter of the period is left for
//! anti-entropy.
//!
//! **Cluster time** resumes from the checkpoint plus the downtime, measured by the boot clock or,
//! after a reboot, the wall clock. Founders use the median as usual ([`super::time`]).

use super::Membership;
use super::message::{Kind, Message};
use super::saved::SavedRoster;
use super::standing::PartnersWish;
use crate::clock::{FOUNDED_AT_MAX, UnixMs};
use crate::cluster::placement::Partners;

/// Membership state saved at shutdown for the next start.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Checkpoint {
    /// Identifies the machine's boot; 0 if unavailable.
    pub boot_id: u64,
    /// The boot clock reading.
    pub boot_ms: u64,
    /// The node knew all deletes and marks up to this time.
    pub complete: UnixMs,
    /// A membership message with the node's identity, the time, its roster, all marks and the tag log.
    pub message: Message,
}

impl Membership {
    /// Membership's part of a checkpoint. This node knows all marks made up to `complete`.
    pub(in crate::cluster) fn checkpoint(
        &self,
        boot_id: u64,
        complete: Option<UnixMs>,
    ) -> Option<Checkpoint> {
        let complete = self.retention.former().or(complete)?;
        let mut message = self.message(Kind::Away, Vec::new());
        let current = self.members.joined.then(|| SavedRoster {
            at: self.clock.now(),
            roster: self.situation().reading().without_awaited(),
        });
        if let Some(saved) = current.as_ref().or(self.founding.saved()) {
            saved.tell(&mut message);
        }
        // A node cut off until shutdown has no evidence that the horizon moved since.
        message.remembered_from = message.remembered_from.min(complete);
        Some(Checkpoint {
            boot_id,
            boot_ms: self.clock.boot_ms(),
            complete,
            message,
        })
    }

    /// Resumes the time and the horizon from a checkpoint.
    pub(in crate::cluster) fn return_from(
        &mut self,
        boot_id: u64,
        boot_ms: u64,
        checkpoint: &Checkpoint,
    ) {
        let message = &checkpoint.message;
        let away_ms = match checkpoint.boot_id == boot_id && boot_id != 0 {
            true => boot_ms.saturating_sub(checkpoint.boot_ms),
            false => self.clock.wall_at(boot_ms).0.saturating_sub(message.wall.0),
        };
        let time = UnixMs(message.time.0.saturating_add(away_ms));
        self.clock
            .set_time(boot_ms, time.min(FOUNDED_AT_MAX.max(message.time)));
        // A standalone node cannot have missed a delete.
        let former = (!self.members.joined).then_some(checkpoint.complete);
        self.retention.restore(message.remembered_from, former);
        self.keep_partners_of(checkpoint);
        self.founding.load_saved_roster(&mut self.members, message);
    }

    /// A node without seeds has founded its cluster before it read its snapshot. Other founders take the
    /// rule from the [saved roster](super::saved).
    fn keep_partners_of(&mut self, checkpoint: &Checkpoint) {
        let was_fixed = checkpoint.message.replication[0].partners == Partners::Fixed;
        if was_fixed && self.members.joined && self.members.config.partners == PartnersWish::Auto {
            self.members.config.partners = PartnersWish::Fixed;
            self.members.me.standing.partners = PartnersWish::Fixed;
            // Nobody has seen its first roster.
            self.found_alone();
        }
    }

    /// Whether the restored items predate the cluster's retention horizon.
    pub fn is_outdated(&self) -> bool {
        self.retention.is_outdated()
    }
}
