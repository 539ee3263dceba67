//! Membership messages and their wire format.

use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;

#[cfg(doc)]
use super::PROTOCOL;
use super::member::{ClusterPort, Identity, ProcessId, RedisAddress, State, Update};
use super::roster::{Absence, Replication, RosterId};
use super::roster_change::Stage;
use super::standing::{Abstention, BASE, MARKS, PartnersWish, Places, Progress, Standing};
use super::tag_log_fields::{self, BATCH, POSITIONS, Position, TagBatch};
use super::{ADDRESS_BYTES_MAX, ID_BYTES_MAX, UPDATES_MAX};
use crate::bytes::Reader;
use crate::clock::{UnixMs, Version};
use crate::cluster::placement::{Interim, Partners, Placed};
use crate::cluster::zone::{ZONE_BYTES_MAX, Zone};
use crate::hash::{CoreCount, Placement};
use crate::store::{Mark, NAME_BYTES_MAX, Name, NamespaceId};

pub use crate::bytes::Malformed;

/// A membership message.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Message {
    /// The sender.
    pub from: Identity,
    /// The source IP, from the receiver's socket; not encoded.
    pub ip: Option<IpAddr>,
    /// The sender's incarnation.
    pub incarnation: u64,
    /// Whether the sender has joined a cluster.
    pub joined: bool,
    /// The sender's rebalance status.
    pub standing: Standing,
    /// The first roster of the cluster that the sender belongs to, or would found.
    pub founding: RosterId,
    /// The epoch of the sender's old roster.
    pub epoch: u64,
    /// The sender's old roster.
    pub roster: RosterId,
    /// The sender's role in its own rosters.
    pub places: Places,
    /// In a full state: that of the sender's old roster, and of its new one.
    pub replication: [Replication; 2],
    /// In the answer to a ping: for how long it supports the receiver's [lease](super::lease).
    pub grant_ms: u64,
    /// How full the sender's fullest core is; 0 unless it has a [longer grace period](super::tenure) for that.
    pub fill_percent: u64,
    /// The version up to which everything is cleared.
    pub cleared: Version,
    /// A digest of the marks that the sender knows.
    pub marks_digest: u64,
    /// New marks, or all marks if the digests differed.
    pub marks: Vec<(Name, Mark)>,
    /// Only in a [`Checkpoint`](super::Checkpoint) of 0.3.0 to 0.6.0: how many of the last marks stand in for the tag log.
    pub stand_ins: u64,
    /// Where the sender serves plain Redis clients.
    pub redis_address: Option<RedisAddress>,
    /// How many spare cluster ports the sender has.
    pub spare_ports: u8,
    /// How much of the tag log the sender has.
    pub positions: Vec<Position>,
    /// New batches of the tag log, or those that the receiver lacks.
    pub batches: Vec<TagBatch>,
    /// Whether the sender's cluster has ever had [enough zones](super::zones) to lose one.
    pub had_enough_zones: bool,
    /// Whether the sender waits for a confirmation of its clear or marks.
    pub wants_confirmation: bool,
    /// Expiry of the last mark the sender knows to be retired.
    pub retired: UnixMs,
    /// The newest known version if it is ahead of the clock; else zero.
    pub newest: Version,
    /// A digest of the sender's members and rosters; 0 if absent.
    pub digest: u64,
    /// The time since which the cluster remembers deletes and marks; 0 if unknown.
    pub remembered_from: UnixMs,
    /// Only in a [`Checkpoint`](super::Checkpoint): how many files its snapshot has; 0 if unknown.
    pub snapshot_files: u64,
    /// In a checkpoint, or before the sender has joined: when its [saved roster](super::saved) was in use; else 0.
    pub saved_at: UnixMs,
    /// The sender's cluster time.
    pub time: UnixMs,
    /// The sender's wall time.
    pub wall: UnixMs,
    /// The message type.
    pub kind: Kind,
    /// Piggybacked updates.
    pub updates: Vec<Update>,
}

impl Message {
    /// The members of the sender's old roster, as far as the message mentions them.
    pub(super) fn base_members(&self) -> impl Iterator<Item = Placed> {
        self.marked(BASE, |places| places.base_zone)
    }

    pub(super) fn marked(
        &self,
        mark: u8,
        zone: fn(&Places) -> Zone,
    ) -> impl Iterator<Item = Placed> {
        let updates = self.updates.iter();
        let others = updates.map(|update| (&update.identity.id, &update.places));
        let all = std::iter::once((&self.from.id, &self.places)).chain(others);
        let marked = all.filter(move |(_, places)| places.marks & mark != 0);
        marked.map(move |(id, places)| Placed {
            id: Arc::clone(id),
            zone: zone(places),
        })
    }
}

/// What a message is for.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Kind {
    /// Are you there?
    Ping,
    /// The answer to a ping.
    Ack,
    /// Ping this member for me.
    PingRequest {
        /// The member's id.
        target: Arc<str>,
    },
    /// The member you asked about answered me.
    IndirectAck {
        /// The member's id.
        target: Arc<str>,
        /// The incarnation it answered with.
        incarnation: u64,
    },
    /// Here is all I know.
    Gossip,
    /// The answer to gossip: here is all I know.
    GossipReply,
    /// My state changed; no answer is needed.
    News,
    /// I am going for good.
    Leave,
    /// I am going, and may be back.
    Away,
}

/// The wire format. Numbers are little endian and strings are length-prefixed:
///
/// ```text
/// message   version u8 = 4 (132 under slot placement), kind u8, joined u8, from identity, incarnation u64,
///           standing, founding u64, epoch u64, roster u64, places u8, cleared u64, time u64, wall u64,
///           [target text (ping request, indirect ack), incarnation u64 (indirect ack)],
///           count u16, update ×count, field ×any number
/// update    identity, ip (16 bytes, IPv4 mapped; 0 for none), state u8, incarnation u64, standing,
///           places u8
/// standing  life u64, sequence u32, epoch u64, target u64, attempt u32, progress u64, leavers u64,
///           stage (2 bits), holding, draining, gone, behind (1 bit each) in u8
/// identity  id text, peer address text, client address text, process u64
/// text      length u16, UTF-8
/// field     tag u8, length u16, payload; receivers skip unknown tags
/// ```
///
/// Extensions are tagged fields:
///
/// | tag | |
/// |---|---|
/// | 1 | the [`PROTOCOL`] of the sender and of each update's member, one byte each |
/// | 2 | the digest of all marks, u64; left out when there are none |
/// | 3 | marks, each as length u8, name, version u64, expiry u64; the field may repeat |
/// | 4 | expiry of the last retired mark, u64; left out if there is none |
/// | 5 | the newest version, u64; left out unless it is ahead of the clock |
/// | 6 | for the sender and each update: places u8, own zone, zone in the old roster, zone in the new roster. A zone is a length u8 and a name; 255 repeats the previous zone. Left out when there are no zones; the field may repeat |
/// | 7 | a digest of the sender's members and rosters, u64 |
/// | 8 | the time since which the cluster remembers deletes, u64; left out if unknown |
/// | 9 | no payload: the sender wants a confirmation |
/// | 10 | follows a field 3: for each of its marks, the namespace id of a tag or 0, u32; left out if all are 0 |
/// | 11 | in a snapshot only: the number of its files, u64 |
/// | 12, 13 | positions in the tag log, and one batch ([`tag_log_fields`]); both may repeat |
/// | 14 | in a snapshot of 0.3.0 to 0.6.0 only: how many of the last marks stand in for the tag log, u64 |
/// | 15 | one member's [`ClusterPort`]: 0 for the sender or 1 + its update's index u16, seed u16, cores u16, host text; the field may repeat |
/// | 16 | for the sender and each update: the replication factor that it asks for u8, its [`PartnersWish`] u8, its grace period in milliseconds u32 |
/// | 17, 18 | of the old and the new roster: the replication factor u8, whether partners are fixed u8, and for each member that is away an [`Absence`] u8 and its id text |
/// | 19 | the milliseconds of a grant, u64 |
/// | 20 | the sender's [`RedisAddress`]: port u16, host text |
/// | 21 | the number of the sender's spare cluster ports, u8; left out if 0 |
/// | 22, 23 | follow 17 and 18: the roster's [`Interim`] owners, u16 each; the fields may repeat |
/// | 24 | when the sender's saved roster was in use, u64; left out if it has none |
/// | 25 | how full the sender is in percent, u64; left out if 0 |
/// | 26, 27 | follow 17 and 18: the id of one awaited member; the fields may repeat |
/// | 28 | for the sender and each update: has a full grace, accepts its zone (1 bit each) in u8; left out if all are 0 |
/// | 29 | no payload: the cluster has had enough zones |
///
/// If the rosters have zones, places are sent only in field 6.
impl Message {
    /// Appends the message, omitting updates beyond [`UPDATES_MAX`]. Overlong strings, which the
    /// settings reject, produce a message that every receiver refuses.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.extend([format(), self.kind.code(), u8::from(self.joined)]);
        self.from.encode(out);
        out.extend(self.incarnation.to_le_bytes());
        self.standing.encode(out);
        out.extend(self.founding.0.to_le_bytes());
        out.extend(self.epoch.to_le_bytes());
        out.extend(self.roster.0.to_le_bytes());
        let updates = &self.updates[..self.updates.len().min(UPDATES_MAX)];
        let others = updates
            .iter()
            .map(|update| (&update.standing, &update.places));
        let told = std::iter::once((&self.standing, &self.places)).chain(others);
        let told: Vec<(&Standing, &Places)> = told.collect();
        let rosters_have_zones = told.iter().any(|(_, places)| places.have_zones());
        let marks = |places: &Places| match rosters_have_zones {
            true => 0,
            false => places.marks,
        };
        out.push(marks(&self.places));
        out.extend(self.cleared.get().to_le_bytes());
        out.extend(self.time.0.to_le_bytes());
        out.extend(self.wall.0.to_le_bytes());
        if let Kind::PingRequest { target } | Kind::IndirectAck { target, .. } = &self.kind {
            put_text(out, target);
        }
        if let Kind::IndirectAck { incarnation, .. } = &self.kind {
            out.extend(incarnation.to_le_bytes());
        }
        out.extend((updates.len() as u16).to_le_bytes());
        for update in updates {
            update.identity.encode(out);
            let ip = update.ip.map_or(Ipv6Addr::UNSPECIFIED, mapped);
            out.extend(ip.octets());
            out.push(update.state.code());
            out.extend(update.incarnation.to_le_bytes());
            update.standing.encode(out);
            out.push(marks(&update.places));
        }
        out.push(PROTOCOLS);
        out.extend((told.len() as u16).to_le_bytes());
        out.extend(told.iter().map(|(standing, _)| standing.protocol));
        for (tag, number) in [
            (MARKS_DIGEST, self.marks_digest),
            (RETIRED, self.retired.0),
            (NEWEST, self.newest.get()),
            (MEMBERS_DIGEST, self.digest),
            (REMEMBERED_FROM, self.remembered_from.0),
            (SNAPSHOT_FILES, self.snapshot_files),
            (GRANT, self.grant_ms),
            (FILL_PERCENT, self.fill_percent),
            (SAVED_AT, self.saved_at.0),
        ] {
            if number != 0 {
                out.push(tag);
                out.extend(8_u16.to_le_bytes());
                out.extend(number.to_le_bytes());
            }
        }
        put_settings(out, &told);
        let tags = [
            (BASE_REPLICATION, BASE_INTERIM, BASE_AWAITED),
            (TARGET_REPLICATION, TARGET_INTERIM, TARGET_AWAITED),
        ];
        for ((tag, interim_tag, awaited_tag), replication) in
            tags.into_iter().zip(&self.replication)
        {
            put_replication(out, tag, replication);
            for id in &replication.awaited {
                let mut payload = Vec::new();
                put_text(&mut payload, id);
                put_field(out, awaited_tag, &payload);
            }
            for some in replication.interim.0.chunks(INTERIM_PER_FIELD) {
                let payload = Vec::from_iter(some.iter().flat_map(|it| it.to_le_bytes()));
                put_field(out, interim_tag, &payload);
            }
        }
        let identities = updates.iter().map(|update| &update.identity);
        for (identity, index) in std::iter::once(&self.from).chain(identities).zip(0..) {
            if let Some(port) = &identity.cluster_port {
                put_cluster_port(out, index, port);
            }
        }
        if let Some(RedisAddress { host, port }) = &self.redis_address {
            let mut payload = port.to_le_bytes().to_vec();
            put_text(&mut payload, host);
            put_field(out, REDIS_ADDRESS, &payload);
        }
        if self.spare_ports > 0 {
            put_field(out, SPARE_PORTS, &[self.spare_ports]);
        }
        if self.had_enough_zones {
            put_field(out, HAD_ENOUGH_ZONES, &[]);
        }
        if self.wants_confirmation {
            out.extend([WANTS_CONFIRMATION, 0, 0]);
        }
        for some in self.marks.chunks(MARKS_PER_FIELD) {
            let names = some.iter().map(|(name, _)| name.bytes().len());
            let length = names.sum::<usize>() + some.len() * MARK_BYTES_MIN;
            out.push(SOME_MARKS);
            out.extend((length as u16).to_le_bytes());
            for (name, mark) in some {
                out.push(name.bytes().len() as u8);
                out.extend(name.bytes());
                out.extend(mark.version.get().to_le_bytes());
                out.extend(mark.until.0.to_le_bytes());
            }
            put_tag_namespaces(out, some);
        }
        tag_log_fields::encode(&self.positions, &self.batches, out);
        if rosters_have_zones || told.iter().any(|(standing, _)| !standing.zone.is_none()) {
            for some in told.chunks(ZONED_PER_FIELD) {
                put_zones(out, some);
            }
        }
    }

    /// The body of the reply to a message; empty if there is no answer.
    pub fn reply_body(answer: Option<Self>) -> Vec<u8> {
        let mut out = Vec::new();
        if let Some(answer) = answer {
            answer.encode(&mut out);
        }
        out
    }

    /// The sender's peer address, if `bytes` is a message of another format. Every format begins
    /// alike up to that address, and future ones must too.
    pub fn incompatible_sender(bytes: &[u8]) -> Option<Arc<str>> {
        let mut reader = Reader(bytes);
        let [theirs, _kind, _joined] = reader.array().ok()?;
        reader.id().ok()?;
        let address = reader.text(ADDRESS_BYTES_MAX).ok()?;
        (theirs != format()).then_some(address)
    }

    /// Decodes a message that fills all of `bytes`.
    pub fn decode(bytes: &[u8]) -> Result<Self, Malformed> {
        let mut reader = Reader(bytes);
        if reader.u8()? != format() {
            return Err(Malformed);
        }
        let code = reader.u8()?;
        // The fields stand in wire order.
        let mut message = Self {
            joined: reader.flag()?,
            from: reader.identity()?,
            incarnation: reader.u64()?,
            standing: reader.standing()?,
            founding: RosterId(reader.u64()?),
            epoch: reader.u64()?,
            roster: RosterId(reader.u64()?),
            places: reader.places()?,
            cleared: reader.version()?,
            time: UnixMs(reader.u64()?),
            wall: UnixMs(reader.u64()?),
            kind: reader.kind(code)?,
            updates: reader.updates()?,
            ip: None,
            // Tagged fields may set the rest.
            replication: Default::default(),
            grant_ms: 0,
            fill_percent: 0,
            marks_digest: 0,
            marks: Vec::new(),
            stand_ins: 0,
            redis_address: None,
            spare_ports: 0,
            positions: Vec::new(),
            batches: Vec::new(),
            had_enough_zones: false,
            wants_confirmation: false,
            snapshot_files: 0,
            saved_at: UnixMs(0),
            retired: UnixMs(0),
            newest: Version::ZERO,
            digest: 0,
            remembered_from: UnixMs(0),
        };
        let updates = &mut message.updates;
        let mut zoned = 0;
        let mut interim = [Vec::new(), Vec::new()];
        // Where the marks of the last field with marks begin.
        let mut marks_from = 0;
        while !reader.0.is_empty() {
            let tag = reader.u8()?;
            let length = usize::from(reader.u16()?);
            let mut field = Reader(reader.take(length)?);
            match tag {
                PROTOCOLS => {
                    let told = updates.iter_mut().map(|update| &mut update.standing);
                    let standings = std::iter::once(&mut message.standing).chain(told);
                    for (standing, protocol) in standings.zip(field.0) {
                        standing.protocol = *protocol;
                    }
                }
                SETTINGS => {
                    let told = updates.iter_mut().map(|update| &mut update.standing);
                    for standing in std::iter::once(&mut message.standing).chain(told) {
                        standing.copies = field.u8()?;
                        standing.partners = *PartnersWish::ALL
                            .get(usize::from(field.u8()?))
                            .ok_or(Malformed)?;
                        standing.dead_grace_ms = field.u32()?;
                    }
                }
                BASE_REPLICATION => message.replication[0] = field.replication()?,
                TARGET_REPLICATION => message.replication[1] = field.replication()?,
                BASE_INTERIM => interim[0].extend(field.numbers()?),
                TARGET_INTERIM => interim[1].extend(field.numbers()?),
                BASE_AWAITED => message.replication[0].awaited.push(field.id()?),
                TARGET_AWAITED => message.replication[1].awaited.push(field.id()?),
                WAITS => {
                    let told = updates.iter_mut().map(|update| &mut update.standing);
                    for (standing, flags) in std::iter::once(&mut message.standing)
                        .chain(told)
                        .zip(field.0)
                    {
                        standing.has_full_grace = flags & HAS_FULL_GRACE != 0;
                        standing.accepts_zone = flags & ACCEPTS_ZONE != 0;
                        standing.abstention = match (flags >> ABSTENTION_SHIFT) & 3 {
                            0 => Abstention::None,
                            1 => Abstention::Begun,
                            _ => Abstention::Complete,
                        };
                    }
                }
                SAVED_AT => message.saved_at = UnixMs(field.u64()?),
                GRANT => message.grant_ms = field.u64()?,
                FILL_PERCENT => message.fill_percent = field.u64()?,
                MARKS_DIGEST => message.marks_digest = field.u64()?,
                RETIRED => message.retired = UnixMs(field.u64()?),
                NEWEST => message.newest = field.version()?,
                ZONES => {
                    let mut before = Zone::NONE;
                    while !field.0.is_empty() {
                        let told = match zoned {
                            0 => Some((&mut message.standing, &mut message.places)),
                            _ => updates
                                .get_mut(zoned - 1)
                                .map(|update| (&mut update.standing, &mut update.places)),
                        };
                        let (standing, places) = told.ok_or(Malformed)?;
                        *places = field.places()?;
                        standing.zone = field.zone(&mut before)?;
                        places.base_zone = field.zone(&mut before)?;
                        places.target_zone = field.zone(&mut before)?;
                        zoned += 1;
                    }
                }
                MEMBERS_DIGEST => message.digest = field.u64()?,
                REMEMBERED_FROM => message.remembered_from = UnixMs(field.u64()?),
                HAD_ENOUGH_ZONES => message.had_enough_zones = true,
                WANTS_CONFIRMATION => message.wants_confirmation = true,
                SNAPSHOT_FILES => message.snapshot_files = field.u64()?,
                STAND_INS => message.stand_ins = field.u64()?,
                CLUSTER_PORT => {
                    let identity = match usize::from(field.u16()?).checked_sub(1) {
                        None => &mut message.from,
                        Some(index) => &mut updates.get_mut(index).ok_or(Malformed)?.identity,
                    };
                    identity.cluster_port = Some(Arc::new(field.cluster_port()?));
                }
                SPARE_PORTS => message.spare_ports = field.u8()?,
                REDIS_ADDRESS => {
                    message.redis_address = Some(RedisAddress {
                        port: field.u16()?,
                        host: field.id()?,
                    });
                }
                POSITIONS => {
                    while !field.0.is_empty() {
                        let position = tag_log_fields::decode_position(&mut field)?;
                        message.positions.push(position);
                    }
                }
                BATCH => message.batches.push(tag_log_fields::decode_batch(field)?),
                TAG_NAMESPACES => {
                    for (name, _) in &mut message.marks[marks_from..] {
                        let namespace = NamespaceId(field.u32()?);
                        *name = name.clone().with_tag_namespace(namespace);
                    }
                }
                SOME_MARKS => {
                    marks_from = message.marks.len();
                    while !field.0.is_empty() {
                        message.marks.push(field.mark()?);
                    }
                }
                _ => {}
            }
        }
        for (replication, interim) in message.replication.iter_mut().zip(interim) {
            if !interim.is_empty() {
                replication.interim = Interim(interim.into());
            }
        }
        Ok(message)
    }
}

/// Nodes of different placements look for a key in different partitions. So their formats differ, and
/// every release takes the other for an incompatible peer.
fn format() -> u8 {
    match Placement::chosen() {
        Placement::Hash => FORMAT,
        Placement::Slots => FORMAT | 0x80,
    }
}

pub(super) const FORMAT: u8 = 4;
/// Field tag: each member's protocol version.
const PROTOCOLS: u8 = 1;
/// Field tags for marks.
const MARKS_DIGEST: u8 = 2;
const SOME_MARKS: u8 = 3;
const RETIRED: u8 = 4;
/// Field tag: the newest version.
const NEWEST: u8 = 5;
/// Field tag: zones.
const ZONES: u8 = 6;
/// A length byte that repeats the previous zone.
const SAME_ZONE: u8 = u8::MAX;
/// Members per zones field, assuming the longest names.
const ZONED_PER_FIELD: usize = u16::MAX as usize / (1 + 3 * (1 + ZONE_BYTES_MAX));
/// Field tag: the membership digest.
const MEMBERS_DIGEST: u8 = 7;
/// Field tag: the time since which deletes are remembered.
const REMEMBERED_FROM: u8 = 8;
/// Field tag: the sender wants a confirmation.
const WANTS_CONFIRMATION: u8 = 9;
/// Field tag: the namespaces of tag marks.
const TAG_NAMESPACES: u8 = 10;
/// Field tag: the number of files in a snapshot.
const SNAPSHOT_FILES: u8 = 11;
/// Field tag: the number of marks that stand in for the tag log.
const STAND_INS: u8 = 14;
/// Field tag: a member's cluster port.
const CLUSTER_PORT: u8 = 15;
/// Field tag: the settings of each member that others have to know.
const SETTINGS: u8 = 16;
/// Field tags: a roster's [`Replication`].
const BASE_REPLICATION: u8 = 17;
const TARGET_REPLICATION: u8 = 18;
/// Field tag: a grant for the receiver's lease.
const GRANT: u8 = 19;
/// Field tag: the sender's address for plain Redis clients.
const REDIS_ADDRESS: u8 = 20;
/// Field tag: the number of the sender's spare cluster ports.
const SPARE_PORTS: u8 = 21;
/// Field tags: a roster's [`Interim`] owners.
const BASE_INTERIM: u8 = 22;
const TARGET_INTERIM: u8 = 23;
const INTERIM_PER_FIELD: usize = u16::MAX as usize / size_of::<u16>();
/// Field tag: the time of a saved roster.
const SAVED_AT: u8 = 24;
/// Field tag: how full the sender is.
const FILL_PERCENT: u8 = 25;
/// Field tags: a roster's awaited members.
const BASE_AWAITED: u8 = 26;
const TARGET_AWAITED: u8 = 27;
/// Field tag: the following flags of each member.
const WAITS: u8 = 28;
const HAS_FULL_GRACE: u8 = 1;
const ACCEPTS_ZONE: u8 = 2;
/// The next two bits are its [`Abstention`].
const ABSTENTION_SHIFT: u8 = 2;
/// Field tag: the cluster has had enough zones.
const HAD_ENOUGH_ZONES: u8 = 29;
/// Name length, version and expiry.
const MARK_BYTES_MIN: usize = 1 + 8 + 8;
/// Marks per field, assuming the longest names.
const MARKS_PER_FIELD: usize = u16::MAX as usize / (MARK_BYTES_MIN + NAME_BYTES_MAX);
/// An identity of one letter without addresses, an IP address, a state, an incarnation, a
/// standing, places.
const UPDATE_BYTES_MIN: usize = 3 + 2 + 2 + 8 + 16 + 1 + 8 + STANDING_BYTES + 1;
const STANDING_BYTES: usize = 8 + 4 + 8 + 8 + 4 + 8 + 8 + 1;

impl Kind {
    fn code(&self) -> u8 {
        match self {
            Self::Ping => 1,
            Self::Ack => 2,
            Self::PingRequest { .. } => 3,
            Self::IndirectAck { .. } => 4,
            Self::Gossip => 5,
            Self::GossipReply => 6,
            Self::Leave => 7,
            Self::News => 8,
            Self::Away => 9,
        }
    }
}

impl State {
    fn code(self) -> u8 {
        match self {
            Self::Alive => 1,
            Self::Suspect => 2,
            Self::Dead => 3,
            Self::Left => 4,
        }
    }

    fn from_code(code: u8) -> Result<Self, Malformed> {
        match code {
            1 => Ok(Self::Alive),
            2 => Ok(Self::Suspect),
            3 => Ok(Self::Dead),
            4 => Ok(Self::Left),
            _ => Err(Malformed),
        }
    }
}

impl Identity {
    fn encode(&self, out: &mut Vec<u8>) {
        put_text(out, &self.id);
        put_text(out, &self.peer_address);
        put_text(out, &self.client_address);
        out.extend(self.process.0.to_le_bytes());
    }
}

const STAGE: u8 = 3;
const HOLDING: u8 = 4;
const DRAINING: u8 = 8;
const GONE: u8 = 16;
const BEHIND: u8 = 32;

impl Progress {
    fn code(self) -> u64 {
        match self {
            Self::Idle => 0,
            Self::MakingRoom => 1,
            Self::Copying(participants) => participants,
            Self::Sealed => u64::MAX,
            Self::Closed => u64::MAX - 1,
        }
    }

    pub(super) fn of_code(code: u64) -> Self {
        let mut fixed = [Self::Idle, Self::MakingRoom, Self::Closed, Self::Sealed].into_iter();
        fixed
            .find(|it| it.code() == code)
            .unwrap_or(Self::Copying(code))
    }
}

impl Standing {
    fn encode(&self, out: &mut Vec<u8>) {
        out.extend(self.life.to_le_bytes());
        out.extend(self.sequence.to_le_bytes());
        out.extend(self.epoch.to_le_bytes());
        out.extend(self.target.0.to_le_bytes());
        out.extend(self.attempt.to_le_bytes());
        out.extend(self.progress.code().to_le_bytes());
        out.extend(self.leavers.to_le_bytes());
        let stage = match self.stage {
            Stage::Joint => 0,
            Stage::Switched => 1,
            Stage::Settled => 2,
            Stage::Ready => 3,
        };
        let holding = if self.holding { HOLDING } else { 0 };
        let draining = if self.draining { DRAINING } else { 0 };
        let gone = if self.gone { GONE } else { 0 };
        let behind = if self.behind { BEHIND } else { 0 };
        out.push(stage | holding | draining | gone | behind);
    }
}

fn mapped(ip: IpAddr) -> Ipv6Addr {
    match ip {
        IpAddr::V4(ip) => ip.to_ipv6_mapped(),
        IpAddr::V6(ip) => ip,
    }
}

fn put_text(out: &mut Vec<u8>, text: &str) {
    out.extend(u16::try_from(text.len()).unwrap_or(u16::MAX).to_le_bytes());
    out.extend(text.as_bytes());
}

fn put_field(out: &mut Vec<u8>, tag: u8, payload: &[u8]) {
    out.push(tag);
    out.extend((payload.len() as u16).to_le_bytes());
    out.extend(payload);
}

fn put_settings(out: &mut Vec<u8>, members: &[(&Standing, &Places)]) {
    let mut payload = Vec::new();
    for (standing, _) in members {
        payload.extend([standing.copies, standing.partners as u8]);
        payload.extend(standing.dead_grace_ms.to_le_bytes());
    }
    if payload.iter().any(|&byte| byte != 0) {
        put_field(out, SETTINGS, &payload);
    }
    let waits = Vec::from_iter(members.iter().map(|(it, _)| {
        (u8::from(it.has_full_grace) * HAS_FULL_GRACE)
            | (u8::from(it.accepts_zone) * ACCEPTS_ZONE)
            | ((it.abstention as u8) << ABSTENTION_SHIFT)
    }));
    if waits.iter().any(|&flags| flags != 0) {
        put_field(out, WAITS, &waits);
    }
}

fn put_replication(out: &mut Vec<u8>, tag: u8, replication: &Replication) {
    if replication.copies == 0 {
        return;
    }
    let mut payload = vec![replication.copies, replication.partners as u8];
    for (id, absence) in &replication.away {
        payload.push(*absence as u8);
        put_text(&mut payload, id);
    }
    put_field(out, tag, &payload);
}

fn put_cluster_port(out: &mut Vec<u8>, index: u16, port: &ClusterPort) {
    out.push(CLUSTER_PORT);
    let length = 4 * size_of::<u16>() + port.host.len();
    let numbers = [length as u16, index, port.seed, port.cores.get() as u16];
    out.extend(numbers.into_iter().flat_map(u16::to_le_bytes));
    put_text(out, &port.host);
}

/// Appends a field with the namespaces of the marks just appended, if any is a tag.
fn put_tag_namespaces(out: &mut Vec<u8>, marks: &[(Name, Mark)]) {
    let namespaces = marks.iter().map(|(name, _)| name.tag_namespace());
    if namespaces.clone().any(|id| id != NamespaceId::UNKNOWN) {
        out.push(TAG_NAMESPACES);
        out.extend(((marks.len() * size_of::<u32>()) as u16).to_le_bytes());
        out.extend(namespaces.flat_map(|id| id.0.to_le_bytes()));
    }
}

/// Appends a field with the places and zones of some members.
fn put_zones(out: &mut Vec<u8>, members: &[(&Standing, &Places)]) {
    out.push(ZONES);
    let length_at = out.len();
    out.extend([0, 0]);
    let mut before = Zone::NONE;
    for (standing, places) in members {
        out.push(places.marks);
        for zone in [standing.zone, places.base_zone, places.target_zone] {
            if zone == before {
                out.push(SAME_ZONE);
            } else {
                out.push(zone.name().len() as u8);
                out.extend(zone.name().as_bytes());
            }
            before = zone;
        }
    }
    let length = (out.len() - length_at - 2) as u16;
    out[length_at..length_at + 2].copy_from_slice(&length.to_le_bytes());
}

impl<'a> Reader<'a> {
    pub(in crate::cluster) fn flag(&mut self) -> Result<bool, Malformed> {
        match self.u8()? {
            0 => Ok(false),
            1 => Ok(true),
            _ => Err(Malformed),
        }
    }

    fn text(&mut self, bytes_max: usize) -> Result<Arc<str>, Malformed> {
        let length = usize::from(self.u16()?);
        if length > bytes_max {
            return Err(Malformed);
        }
        let text = std::str::from_utf8(self.take(length)?).map_err(|_| Malformed)?;
        Ok(Arc::from(text))
    }

    fn id(&mut self) -> Result<Arc<str>, Malformed> {
        let id = self.text(ID_BYTES_MAX)?;
        if id.is_empty() {
            Err(Malformed)
        } else {
            Ok(id)
        }
    }

    fn identity(&mut self) -> Result<Identity, Malformed> {
        Ok(Identity {
            id: self.id()?,
            peer_address: self.text(ADDRESS_BYTES_MAX)?,
            client_address: self.text(ADDRESS_BYTES_MAX)?,
            cluster_port: None,
            process: ProcessId(self.u64()?),
        })
    }

    fn replication(&mut self) -> Result<Replication, Malformed> {
        let copies = Some(self.u8()?).filter(|&it| it > 0).ok_or(Malformed)?;
        let partners = if self.flag()? {
            Partners::Fixed
        } else {
            Partners::Spread
        };
        let mut away = Vec::new();
        while !self.0.is_empty() {
            let code = self.u8()?;
            let mut all = [Absence::Draining, Absence::Dead].into_iter();
            away.push((
                self.id()?,
                all.find(|&it| it as u8 == code).ok_or(Malformed)?,
            ));
        }
        Ok(Replication {
            copies,
            partners,
            away,
            awaited: Vec::new(),
            interim: Interim::default(),
        })
    }

    /// The rest, as numbers of 16 bits.
    fn numbers(&mut self) -> Result<Vec<u16>, Malformed> {
        (0..self.0.len().div_ceil(2)).map(|_| self.u16()).collect()
    }

    fn cluster_port(&mut self) -> Result<ClusterPort, Malformed> {
        Ok(ClusterPort {
            seed: self.u16()?,
            cores: CoreCount::new(self.u16()?.into()).ok_or(Malformed)?,
            host: self.id()?,
        })
    }

    fn ip(&mut self) -> Result<Option<IpAddr>, Malformed> {
        let ip = Ipv6Addr::from(self.array::<16>()?);
        Ok((!ip.is_unspecified()).then(|| ip.to_canonical()))
    }

    fn mark(&mut self) -> Result<(Name, Mark), Malformed> {
        let length = usize::from(self.u8()?);
        let name = Name::of_bytes(self.take(length)?).ok_or(Malformed)?;
        let version = self.version()?;
        let until = UnixMs(self.u64()?);
        Ok((name, Mark { version, until }))
    }

    fn kind(&mut self, code: u8) -> Result<Kind, Malformed> {
        Ok(match code {
            1 => Kind::Ping,
            2 => Kind::Ack,
            3 => Kind::PingRequest { target: self.id()? },
            4 => Kind::IndirectAck {
                target: self.id()?,
                incarnation: self.u64()?,
            },
            5 => Kind::Gossip,
            6 => Kind::GossipReply,
            7 => Kind::Leave,
            8 => Kind::News,
            9 => Kind::Away,
            _ => return Err(Malformed),
        })
    }

    fn updates(&mut self) -> Result<Vec<Update>, Malformed> {
        let count = usize::from(self.u16()?);
        if count > UPDATES_MAX {
            return Err(Malformed);
        }
        let mut updates = Vec::with_capacity(count.min(self.0.len() / UPDATE_BYTES_MIN));
        for _ in 0..count {
            updates.push(Update {
                identity: self.identity()?,
                ip: self.ip()?,
                state: State::from_code(self.u8()?)?,
                incarnation: self.u64()?,
                standing: self.standing()?,
                places: self.places()?,
            });
        }
        Ok(updates)
    }

    fn standing(&mut self) -> Result<Standing, Malformed> {
        let (life, sequence) = (self.u64()?, self.u32()?);
        let (epoch, target) = (self.u64()?, RosterId(self.u64()?));
        let (attempt, progress, leavers) = (self.u32()?, self.u64()?, self.u64()?);
        let flags = self.u8()?;
        let stage = match flags & STAGE {
            0 => Stage::Joint,
            1 => Stage::Switched,
            2 => Stage::Settled,
            _ => Stage::Ready,
        };
        if flags & !(STAGE | HOLDING | DRAINING | GONE | BEHIND) != 0 {
            return Err(Malformed);
        }
        Ok(Standing {
            life,
            // Set later from tagged fields, if present.
            protocol: 0,
            copies: 0,
            partners: PartnersWish::Unknown,
            dead_grace_ms: 0,
            has_full_grace: false,
            accepts_zone: false,
            abstention: Abstention::None,
            zone: Zone::NONE,
            sequence,
            epoch,
            target,
            stage,
            attempt,
            progress: Progress::of_code(progress),
            holding: flags & HOLDING != 0,
            draining: flags & DRAINING != 0,
            behind: flags & BEHIND != 0,
            gone: flags & GONE != 0,
            leavers,
        })
    }

    fn places(&mut self) -> Result<Places, Malformed> {
        let marks = self.u8()?;
        let places = Places {
            marks,
            ..Places::default()
        };
        (marks & !MARKS == 0).then_some(places).ok_or(Malformed)
    }

    fn zone(&mut self, before: &mut Zone) -> Result<Zone, Malformed> {
        let length = self.u8()?;
        if length != SAME_ZONE {
            let name = std::str::from_utf8(self.take(usize::from(length))?);
            let zone = name.ok().and_then(Zone::parse);
            *before = zone.ok_or(Malformed)?;
        }
        Ok(*before)
    }
}
