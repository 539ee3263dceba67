//! What a node tells others about its rosters and its progress between them.

use super::roster::RosterId;
use super::roster_change::Stage;
use crate::cluster::zone::Zone;

/// The status a node gossips about itself, so that others know when to advance.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Standing {
    /// Its process start time, which distinguishes restarts.
    pub life: u64,
    /// The [`PROTOCOL`](super::PROTOCOL) of its release.
    pub protocol: u8,
    /// The replication factor that it asks for; 0 if it is not known.
    pub copies: u8,
    pub partners: PartnersWish,
    /// Its own grace period, by which it fences itself; 0 if it is not known.
    pub dead_grace_ms: u32,
    /// Whether it [awaits](super::tenure) members for which the others have no room. Older releases do not say.
    pub has_full_grace: bool,
    /// Whether it has stopped waiting for a return to the zone that the roster has for it.
    pub accepts_zone: bool,
    /// Its zone; none while it is not known.
    pub zone: Zone,
    /// Increases with each change within one process; 0 before joining.
    pub sequence: u32,
    /// The epoch of its old roster.
    pub epoch: u64,
    /// The roster it is moving to, or has settled in.
    pub target: RosterId,
    /// Its rebalance stage.
    pub stage: Stage,
    /// How many rebalances this process has started by entering [`Stage::Joint`].
    pub attempt: u32,
    /// Whether it holds every partition it owns.
    pub holding: bool,
    pub progress: Progress,
    /// Whether it is going to leave.
    pub draining: bool,
    pub abstention: Abstention,
    /// Whether other nodes have left it behind. Only a node with a cluster port says so.
    pub behind: bool,
    /// Whether it said goodbye. Lets the goodbye spread by gossip.
    pub gone: bool,
    /// A hash of the members it knows are draining; see [`super::Situation::leavers_agreed`].
    pub leavers: u64,
}

/// What a node asks for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum PartnersWish {
    /// The node has not been met.
    #[default]
    Unknown,
    /// Spread partners for a new cluster, and no change for a running one.
    Auto,
    Fixed,
    Spread,
    /// Spread partners at once. A node of 0.6.0 asks for this after it has met one of 0.4.0.
    Compatible,
}

impl PartnersWish {
    /// By their codes on the wire.
    pub(super) const ALL: [Self; 5] = [
        Self::Unknown,
        Self::Auto,
        Self::Fixed,
        Self::Spread,
        Self::Compatible,
    ];
}

/// How far a leaving member has [stopped voting](super::abstention). It still stores writes, and tells its votes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Abstention {
    #[default]
    None,
    /// Its promises count towards no quorum.
    Begun,
    /// It casts no votes.
    Complete,
}

/// How far a node has come within its stage.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Progress {
    #[default]
    Idle,
    /// Between two [waves](super::waves), or while members are awaited, it still has partitions to drop.
    MakingRoom,
    /// Its copies are valid for the participants with this hash.
    Copying(u64),
    /// It has seen all switch, and its operations from before have ended.
    Closed,
    /// It has [sealed](super::sealing) the rebalance.
    Sealed,
}

impl Standing {
    /// Whether the node has joined a cluster.
    pub fn serves(&self) -> bool {
        self.sequence > 0
    }

    pub(super) fn is_newer_than(&self, other: &Self) -> bool {
        // Older releases pass a standing on without the fields that they lack.
        let rank = |it: &Self| (it.life, it.sequence, it.has_full_grace, it.abstention);
        rank(self) > rank(other)
    }

    /// Whether the node is at or past `stage` in the rebalance from `epoch` to `target`.
    pub(super) fn reached(&self, epoch: u64, target: RosterId, stage: Stage) -> bool {
        self.epoch > epoch
            || self.epoch == epoch
                && self.target == target
                && self.stage >= stage
                && self.stage != Stage::Settled
    }

    /// Whether the node has switched, or holds its partitions in `target` from copies made with the
    /// same `companions`.
    pub(super) fn has_copied(&self, epoch: u64, target: RosterId, companions: u64) -> bool {
        self.reached(epoch, target, Stage::Switched)
            || self.reached(epoch, target, Stage::Joint)
                && self.holding
                && self.progress == Progress::Copying(companions)
    }
}

/// The rosters a node reads from and writes to.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Terms {
    /// The roster for reads and writes.
    pub reading: RosterId,
    /// A second roster for writes; the default id if none.
    pub also: RosterId,
}

impl Terms {
    /// Whether two nodes see each other's writes: each writes where the other reads.
    pub fn agree(self, other: Self) -> bool {
        self.writes_to(other.reading) && other.writes_to(self.reading)
    }

    /// Whether writes under these terms reach `roster`.
    pub fn writes_to(self, roster: RosterId) -> bool {
        roster != RosterId::default() && (self.reading == roster || self.also == roster)
    }
}

/// A member's role in the sender's rosters.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Places {
    /// Flags: which rosters contain it and, for the sender, whether it is Ready or Switched.
    pub marks: u8,
    /// Its zone in the old roster.
    pub base_zone: Zone,
    /// Its zone in the new roster.
    pub target_zone: Zone,
}

impl Places {
    /// A member of the old roster only.
    pub(super) fn in_base(zone: Zone) -> Self {
        Self {
            marks: BASE,
            base_zone: zone,
            target_zone: Zone::NONE,
        }
    }

    /// Whether the member has a zone in either roster.
    pub fn have_zones(&self) -> bool {
        !self.base_zone.is_none() || !self.target_zone.is_none()
    }
}

/// A member of the sender's old roster.
pub(super) const BASE: u8 = 1;
/// A member of the sender's new roster.
pub(super) const TARGET: u8 = 2;
/// Set on the sender when it is Switched.
pub(super) const SWITCHED: u8 = 4;
/// Set on the sender when it is Ready.
pub(super) const READY: u8 = 8;
/// All valid flags.
pub(super) const MARKS: u8 = BASE | TARGET | SWITCHED | READY;
