//! The rules for the cluster's verdict, beyond [those of membership](assess). Pure.
//!
//! [`super::wording`] puts it into words. The dashboard gets it
//! in `/cluster/stats`. The command calls [`Verdict::of`], because nodes of earlier releases
//! send none.
//!
//! Programs gate rollouts on the verdict, so a symptom that has harmed no request is only a *note*: a
//! reason that is [`Health::Healthy`].

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;

use super::status::{Member, Status};
pub use crate::cluster::health::Health;
use crate::cluster::health::{Finding, assess};
use crate::node::cpu_limit::CpuLimitChange;
use crate::node::symptoms::Symptoms;
use crate::telemetry::refusals::Refusal;

/// From these shares of their limits on, a member is short of memory.
const BUFFERS_PERCENT_MIN: u64 = 90;
const RESIDENT_PERCENT_MIN: u64 = 95;

/// A member with less than this share of another's memory limits the cluster.
const SMALL_MEMBER_PERCENT: u128 = 90;

#[derive(Serialize)]
#[serde(remote = "Health", rename_all = "snake_case")]
enum HealthName {
    Healthy,
    Rebalancing,
    Draining,
    Degraded,
    Joining,
    Critical,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
#[serde(tag = "cause", rename_all = "snake_case")]
pub enum Cause<'s> {
    Joining,
    /// Without these nodes, too few of those in `HYPERCACHE_MEMBERS_FILE` are up for a new cluster.
    FoundersMissing {
        ids: &'s [String],
    },
    Fenced,
    NoQuorum,
    MajorityLost,
    /// A member whose [condition](Member::condition) is not `alive`.
    Member {
        id: &'s str,
        condition: &'s str,
    },
    /// A core of this member is [hung](crate::telemetry::hung_cores).
    HungCore {
        id: &'s str,
        core: usize,
    },
    Rebalancing,
    /// These dead members keep their places for so long, because the others have no room for their keys.
    Awaited {
        ids: &'s [String],
        seconds: u64,
        /// The share of a full cache that the end of the wait evicts.
        percent: usize,
    },
    /// This member runs in another zone than the one whose keys it has.
    Misplaced {
        id: &'s str,
    },
    /// The loss of this zone would stop writes.
    CriticalZone {
        zone: &'s str,
    },
    /// This member reaches those only through others.
    BrokenLinks {
        id: &'s str,
        ids: &'s [String],
    },
    /// Members were removed, and those left are too few for all copies or for another failure.
    MembersMissing {
        count: usize,
    },
    /// This member was [lost](crate::node::lost), and the others have taken over its keys.
    MemberLost {
        id: &'s str,
        zone: &'s str,
    },
    /// Starting nodes would take the cluster to have so many members.
    FoundingSizeDiffers {
        assumed: u64,
    },
    /// So many members ask for another replication factor than the cluster has.
    ReplicationPending {
        asked: usize,
        count: usize,
    },
    SettingDiffers {
        setting: &'s str,
    },
    /// On so many members, this mode still lets in callers without credentials or TLS.
    Permissive {
        setting: &'s str,
        count: usize,
    },
    /// A token or a certificate is refused between this member and those peers.
    CredentialRefused {
        id: &'s str,
        ids: &'s [String],
        credential: &'s str,
    },
    /// One hash tag fills a core of this member, which evicts however much memory the others have.
    CrowdedCore {
        id: &'s str,
    },
    /// The members hold only what `usable` would. With `even`, each zone would have as many.
    UnevenZones {
        usable: usize,
        even: usize,
    },
    /// This member is full long before the `largest`. The bytes are their limits for items.
    SmallMember {
        id: &'s str,
        bytes: u64,
        largest: &'s str,
        largest_bytes: u64,
    },
    CpuLimitChanged {
        id: &'s str,
        change: CpuLimitChange,
    },
    /// After the loss of another member, this one would need about `percent` of its memory.
    LossWouldEvict {
        id: &'s str,
        percent: u64,
    },
    /// The members have evicted so many items since their starts or the last flush, to make room for each other's.
    EvictedForCopies {
        count: u64,
    },
    /// This member has so many partitions left to copy.
    Copying {
        id: &'s str,
        count: u64,
    },
    /// Requests in flight take so much of this member's buffer limit.
    BuffersFull {
        id: &'s str,
        percent: u64,
    },
    /// This member's process takes so much of its container's memory.
    MemoryFull {
        id: &'s str,
        percent: u64,
    },
    /// This and the next five count what has happened on all members in the last minute.
    QuorumFailures {
        count: u64,
    },
    HintsDropped {
        count: u64,
    },
    BootstrapTimeouts {
        count: u64,
    },
    VersionsRefused {
        count: u64,
    },
    CollectionWritesRefused {
        count: u64,
    },
    /// Any other [`Refusal`].
    RequestsRefused {
        reason: &'s str,
        what: &'s str,
        cure: &'s str,
        count: u64,
    },
    /// Writes for members that cannot be reached are piling up.
    HintsQueued {
        count: u64,
    },
    /// Requests between members have just failed, although all are alive.
    PeerFailures {
        count: u64,
    },
}

#[derive(Debug, Serialize)]
pub struct Reason<'s> {
    #[serde(flatten)]
    pub cause: Cause<'s>,
    /// What the verdict would be for this reason alone.
    #[serde(with = "HealthName")]
    pub health: Health,
}

#[derive(Debug, Serialize)]
pub struct Verdict<'s> {
    #[serde(with = "HealthName")]
    pub health: Health,
    pub reasons: Vec<Reason<'s>>,
}

impl<'s> Verdict<'s> {
    pub fn of(status: &'s Status) -> Self {
        let when = |holds: bool, cause, health| holds.then_some(Reason { cause, health });
        let findings = assess(&status.facts());
        let found = |finding, cause| {
            findings
                .get(&finding)
                .map(|&health| Reason { cause, health })
        };
        let blocking = [
            found(Finding::Joining, Cause::Joining),
            when(
                !status.missing_founders.is_empty(),
                Cause::FoundersMissing {
                    ids: &status.missing_founders,
                },
                Health::Joining,
            ),
            found(Finding::Fenced, Cause::Fenced),
            when(
                status.partitions_without_quorum > 0 && !status.joining,
                Cause::NoQuorum,
                Health::Critical,
            ),
            found(Finding::MajorityLost, Cause::MajorityLost),
        ];
        let members = status.members.iter().enumerate().map(|(at, member)| {
            let (id, condition) = (&*member.id, member.condition());
            hung_core(member).or(found(Finding::Member(at), Cause::Member { id, condition }))
        });
        let broken_links = status.members.iter().enumerate().map(|(at, member)| {
            let (id, ids) = (&*member.id, &member.figures.as_ref()?.broken_links);
            found(Finding::BrokenLinks(at), Cause::BrokenLinks { id, ids })
        });
        let moving = found(Finding::Rebalancing, Cause::Rebalancing);
        let count = status.members_min.saturating_sub(status.members.len());
        let are_missing = count > 0 && !status.joining;
        let missing = when(
            are_missing,
            Cause::MembersMissing { count },
            Health::Degraded,
        );
        let (ids, seconds) = (&status.awaited, status.awaited_seconds_left);
        let awaited = when(
            !ids.is_empty(),
            Cause::Awaited {
                ids,
                seconds,
                percent: evicted_percent(status),
            },
            Health::Degraded,
        );
        let crowded = status.members.iter().map(|member| {
            let is_crowded = member
                .figures
                .as_ref()
                .is_some_and(|it| it.crowded_core.is_some());
            when(
                is_crowded,
                Cause::CrowdedCore { id: &member.id },
                Health::Degraded,
            )
        });
        let advice = [
            founding_size,
            uneven_zones,
            small_member,
            loss_would_evict,
            evicted_for_copies,
        ];
        let zone = &status.critical_zone;
        let misplaced = status.misplaced.iter().map(|id| Cause::Misplaced { id });
        // The reason for missing members names the lost ones.
        let lost = status.lost_members.iter().filter(|_| !are_missing);
        let advice = lost
            .map(|it| Cause::MemberLost {
                id: &it.id,
                zone: &it.zone,
            })
            .chain(refused_requests(status))
            .chain(permissive_modes(status))
            .chain(status.members.iter().flat_map(refused_credentials))
            .chain(disagreements(status))
            .chain(status.members.iter().filter_map(changed_cpu_limit))
            .chain(misplaced)
            .chain(found(Finding::CriticalZone, Cause::CriticalZone { zone }).map(|it| it.cause))
            .chain(advice.into_iter().filter_map(|rule| rule(status)));
        let reasons = Vec::from_iter(
            blocking
                .into_iter()
                .chain(members)
                .chain([awaited, moving, missing])
                .chain(crowded)
                .chain(broken_links)
                .chain(status.members.iter().flat_map(|it| shortages(status, it)))
                .chain(failures(status))
                .chain(advice.map(|cause| when(true, cause, Health::Healthy)))
                .flatten(),
        );
        let worst = reasons.iter().map(|reason| reason.health).max();
        let health = worst.unwrap_or(Health::Healthy);
        Self { health, reasons }
    }
}

fn shortages<'s>(status: &Status, member: &'s Member) -> [Option<Reason<'s>>; 3] {
    let id = &*member.id;
    let symptoms = member
        .figures
        .as_ref()
        .map(|it| it.symptoms)
        .unwrap_or_default();
    let (count, buffers, resident) = (
        symptoms.partitions_missing,
        symptoms.buffers_percent,
        symptoms.resident_percent,
    );
    // The count is up to two seconds old, and must not outlast the copying.
    let is_copying = count > 0 && (status.rebalancing || member.condition() == "bootstrapping");
    let when = |holds: bool, cause, health| holds.then_some(Reason { cause, health });
    [
        when(is_copying, Cause::Copying { id, count }, Health::Degraded),
        // A busy or full member is near these limits while it serves every request.
        when(
            buffers >= BUFFERS_PERCENT_MIN,
            Cause::BuffersFull {
                id,
                percent: buffers,
            },
            Health::Healthy,
        ),
        when(
            resident >= RESIDENT_PERCENT_MIN,
            Cause::MemoryFull {
                id,
                percent: resident,
            },
            Health::Healthy,
        ),
    ]
}

fn failures(status: &Status) -> [Option<Reason<'_>>; 7] {
    let total = |read: fn(&Symptoms) -> u64| {
        let figures = status.members.iter().flat_map(|member| &member.figures);
        figures
            .map(|it| read(&it.symptoms))
            .fold(0, u64::saturating_add)
    };
    let any = |read, cause: fn(u64) -> Cause<'static>, health| {
        let count = total(read);
        (count > 0).then(|| Reason {
            cause: cause(count),
            health,
        })
    };
    let most_fail = total(|it| it.quorum_failures_now) > total(|it| it.requests_now) / 2;
    let all_alive = status.members.iter().all(|member| member.state == "alive");
    [
        any(
            |it| it.quorum_failures,
            |count| Cause::QuorumFailures { count },
            if most_fail {
                Health::Critical
            } else {
                Health::Degraded
            },
        ),
        // Those keys need all their other owners.
        any(
            |it| it.bootstrap_timeouts,
            |count| Cause::BootstrapTimeouts { count },
            Health::Degraded,
        ),
        // Only a note, or one client could stop the very rollout that raises the limit.
        any(
            |it| it.collection_writes_refused,
            |count| Cause::CollectionWritesRefused { count },
            Health::Healthy,
        ),
        // The rest happens between members. A request that fails for it counts as a quorum failure.
        any(
            |it| it.hints_dropped,
            |count| Cause::HintsDropped { count },
            Health::Healthy,
        ),
        any(
            |it| it.versions_refused,
            |count| Cause::VersionsRefused { count },
            Health::Healthy,
        ),
        any(
            |it| it.hints_queued,
            |count| Cause::HintsQueued { count },
            Health::Healthy,
        ),
        any(
            |it| it.peer_failures_now,
            |count| Cause::PeerFailures { count },
            Health::Healthy,
        )
        .filter(|_| all_alive),
    ]
}

/// The limit of collections has its own cause, which earlier releases report too.
fn refused_requests(status: &Status) -> impl Iterator<Item = Cause<'_>> {
    let recent = status.refusals.iter().filter(|it| it.last_minute > 0);
    let others = recent.filter(|it| it.reason != Refusal::CollectionLimit.name());
    others.map(|it| Cause::RequestsRefused {
        reason: &it.reason,
        what: &it.what,
        cure: &it.cure,
        count: it.last_minute,
    })
}

fn disagreements(status: &Status) -> impl Iterator<Item = Cause<'_>> {
    let mut factors = BTreeMap::<usize, usize>::new();
    let mut values = BTreeMap::<&str, BTreeSet<u32>>::new();
    for figures in status.members.iter().flat_map(|member| &member.figures) {
        if let Some(asked) = figures.replication.filter(|&it| it != status.replication) {
            *factors.entry(asked).or_default() += 1;
        }
        for (setting, &digest) in &figures.settings {
            values.entry(setting).or_default().insert(digest);
        }
    }
    values.retain(|_, digests| digests.len() > 1);
    let pending = factors
        .into_iter()
        .map(|(asked, count)| Cause::ReplicationPending { asked, count });
    pending.chain(
        values
            .into_keys()
            .map(|setting| Cause::SettingDiffers { setting }),
    )
}

fn permissive_modes(status: &Status) -> impl Iterator<Item = Cause<'_>> {
    let mut counts = BTreeMap::<&str, usize>::new();
    let figures = status.members.iter().flat_map(|member| &member.figures);
    for setting in figures.flat_map(|it| &it.permissive_modes) {
        *counts.entry(setting).or_default() += 1;
    }
    (counts.into_iter()).map(|(setting, count)| Cause::Permissive { setting, count })
}

fn refused_credentials(member: &Member) -> impl Iterator<Item = Cause<'_>> {
    let mismatches = member
        .figures
        .iter()
        .flat_map(|it| &it.credential_mismatches);
    mismatches.map(|(credential, ids)| Cause::CredentialRefused {
        id: &member.id,
        ids,
        credential,
    })
}

/// A node that is no seed counts itself too, so the lowest number is that of the seeds.
fn founding_size(status: &Status) -> Option<Cause<'_>> {
    let figures = status.members.iter().flat_map(|member| &member.figures);
    let sizes = figures.map(|it| it.symptoms.outdated_founding_size);
    let assumed = sizes.filter(|&it| it > 0).min()?;
    // The list is right if the cluster only lacks members that have died.
    let died = status
        .lost_members
        .iter()
        .filter(|it| !it.has_stopped)
        .count();
    let is_explained = died > 0 && assumed == (status.members.len() + died) as u64;
    (!is_explained).then_some(Cause::FoundingSizeDiffers { assumed })
}

fn zone_sizes(status: &Status) -> BTreeMap<&str, usize> {
    let mut zones = BTreeMap::new();
    for member in &status.members {
        *zones.entry(&*member.zone).or_default() += 1;
    }
    zones
}

/// Whether all zones have equally many copies of each key, which their members divide.
fn has_copies_in_each_zone(zones: &BTreeMap<&str, usize>, copies: usize) -> bool {
    copies.is_multiple_of(zones.len()) && !zones.contains_key("")
}

/// Shares of the keys do not depend on memory, and what one owner evicts, all do.
fn small_member(status: &Status) -> Option<Cause<'_>> {
    let zones = zone_sizes(status);
    let divides_zone = has_copies_in_each_zone(&zones, status.replication);
    let sizes = status.members.iter().filter_map(|member| {
        let bytes = member.figures.as_ref()?.memory_limit_bytes;
        // The members of a larger zone have fewer keys each, and need less memory.
        let sharers = if divides_zone {
            zones[&*member.zone]
        } else {
            1
        };
        (bytes > 0).then_some((u128::from(bytes) * sharers as u128, bytes, &*member.id))
    });
    let ((least, bytes, id), (most, largest_bytes, largest)) = (sizes.clone().min()?, sizes.max()?);
    let is_below = |one: u128, other: u128| one * 100 < other * SMALL_MEMBER_PERCENT;
    // Equal members in zones of different sizes are the case of `uneven_zones`.
    let is_small = is_below(least, most) && is_below(bytes.into(), largest_bytes.into());
    is_small.then_some(Cause::SmallMember {
        id,
        bytes,
        largest,
        largest_bytes,
    })
}

fn changed_cpu_limit(member: &Member) -> Option<Cause<'_>> {
    let (id, change) = (&*member.id, member.figures.as_ref()?.cpu_limit_change?);
    Some(Cause::CpuLimitChanged { id, change })
}

/// Estimates from even shares: the heirs of a lost member are its zone, or else all others.
fn loss_would_evict(status: &Status) -> Option<Cause<'_>> {
    let (zones, members, copies) = (zone_sizes(status), status.members.len(), status.replication);
    // A rebalance inflates the figures, and where each member has every key, none gets more.
    if status.rebalancing || members <= copies {
        return None;
    }
    let stays_in_zone = has_copies_in_each_zone(&zones, copies);
    let needs = status.members.iter().filter_map(|member| {
        let (figures, size) = (member.figures.as_ref()?, zones[&*member.zone]);
        let per_zone = copies / zones.len();
        let (numerator, denominator) = match stays_in_zone {
            // A member that has every key gets no more.
            true => (size, (size - 1).max(per_zone)),
            false => (members, members - 1),
        };
        let needed = u128::from(figures.memory_bytes) * 100 * numerator as u128;
        let percent =
            needed.checked_div(u128::from(figures.memory_limit_bytes) * denominator as u128)?;
        Some((u64::try_from(percent).ok()?, &*member.id))
    });
    let (percent, id) = needs.max()?;
    (percent > 100).then_some(Cause::LossWouldEvict { id, percent })
}

/// Estimates from even shares how much less the cluster holds without the awaited members.
fn evicted_percent(status: &Status) -> usize {
    let capacity = |lost: &[String]| {
        let mut zones = zone_sizes(status);
        for member in status.members.iter().filter(|it| lost.contains(&it.id)) {
            zones.entry(&member.zone).and_modify(|size| *size -= 1);
        }
        zones.retain(|_, size| *size > 0);
        match zones.values().min() {
            Some(smallest) if zones.len() == status.replication => smallest * zones.len(),
            _ => zones.values().sum::<usize>().max(status.replication),
        }
    };
    100_usize.saturating_sub(100 * capacity(&status.awaited) / capacity(&[]).max(1))
}

fn evicted_for_copies(status: &Status) -> Option<Cause<'_>> {
    let figures = status.members.iter().flat_map(|member| &member.figures);
    let count = figures
        .filter_map(|it| it.recently_evicted_for_copies.or(it.evicted_for_copies))
        .fold(0, u64::saturating_add);
    (count > 0).then_some(Cause::EvictedForCopies { count })
}

/// A key's copies are spread over the zones, so the members of a small zone are full first.
fn uneven_zones(status: &Status) -> Option<Cause<'_>> {
    let zones = zone_sizes(status);
    let copies = status.replication;
    let members = status.members.len();
    // A lost member has its own advice, which evens the zones too.
    if zones.contains_key("") || copies < 2 || members <= copies || !status.lost_members.is_empty()
    {
        return None;
    }
    // How many of a key's copies one zone has at least, and at most.
    let least = copies / zones.len();
    let most = copies.div_ceil(zones.len());
    // Whether the cluster holds as much as so many members would without zones.
    let holds = |usable: &usize| {
        let rooms = zones
            .values()
            .map(|size| (size * copies).min(most * usable));
        rooms.clone().all(|room| room >= least * usable) && rooms.sum::<usize>() >= copies * usable
    };
    let usable = (copies..=members).rfind(holds).unwrap_or(copies);
    let even = members.next_multiple_of(zones.len());
    (usable < members).then_some(Cause::UnevenZones { usable, even })
}

fn hung_core(member: &Member) -> Option<Reason<'_>> {
    let (id, core) = (&*member.id, member.figures.as_ref()?.hung_core?);
    let (cause, health) = (Cause::HungCore { id, core }, Health::Degraded);
    Some(Reason { cause, health })
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn health(collected: &Value) -> Health {
        Verdict::of(&Status::of(collected).unwrap()).health
    }

    #[test]
    fn the_symptoms_of_members_count() {
        for (symptoms, expected) in [
            (json!({"quorum_failures": 11}), Health::Degraded),
            (
                json!({"quorum_failures": 11, "quorum_failures_now": 5, "requests_now": 10}),
                Health::Degraded,
            ),
            (
                json!({"quorum_failures": 11, "quorum_failures_now": 6, "requests_now": 10}),
                Health::Critical,
            ),
            (json!({"bootstrap_timeouts": 1}), Health::Degraded),
            (
                json!({"buffers_percent": 89, "resident_percent": 94}),
                Health::Healthy,
            ),
            (
                json!({"hints_queued": 1, "peer_failures_now": 1}),
                Health::Healthy,
            ),
        ] {
            let member = json!({"state": "alive", "report": {"symptoms": symptoms}});
            assert_eq!(
                health(&json!({"members": [member]})),
                expected,
                "{symptoms}"
            );
        }
    }

    #[test]
    fn symptoms_that_harmed_no_request_are_notes() {
        let symptoms = json!({
            "hints_dropped": 1, "versions_refused": 1, "buffers_percent": 90, "resident_percent": 95,
        });
        let member = json!({"state": "alive", "report": {"symptoms": symptoms}});
        let status = Status::of(&json!({"members": [member]})).unwrap();
        let verdict = Verdict::of(&status);
        assert_eq!(
            (verdict.health, verdict.reasons.len()),
            (Health::Healthy, 4)
        );
    }

    #[test]
    fn a_member_weighs_by_its_condition() {
        let unready = |why| json!({"report": {"unready": why}});
        for (mut member, expected) in [
            (json!({"reporting": "current"}), Health::Healthy),
            (unready("bootstrapping"), Health::Rebalancing),
            (json!({"draining": true}), Health::Draining),
            (json!({"draining": true, "state": "dead"}), Health::Degraded),
            (
                json!({"draining": true, "state": "suspect"}),
                Health::Degraded,
            ),
            (json!({"state": "dead"}), Health::Degraded),
            (json!({"reporting": "late"}), Health::Degraded),
            (unready("incompatible peer"), Health::Degraded),
        ] {
            member["state"] = member["state"].as_str().unwrap_or("alive").into();
            assert_eq!(health(&json!({"members": [member]})), expected, "{member}");
        }
    }

    #[test]
    fn uneven_zones_are_named_with_the_size_that_evens_them() {
        for (zones, copies, expected) in [
            ("abcab", 3, Some((3, 6))),
            ("abcabca", 3, Some((6, 9))),
            ("aab", 2, Some((2, 4))),
            ("abcabc", 3, None),
            ("abcab", 2, None),
            ("aab", 1, None),
            ("aaaaa", 3, None),
        ] {
            let members = Vec::from_iter(zones.chars().map(|zone| json!({"zone": zone})));
            let status = Status::of(&json!({"replication": copies, "members": members})).unwrap();
            let expected = expected.map(|(usable, even)| Cause::UnevenZones { usable, even });
            assert_eq!(uneven_zones(&status), expected, "{zones} with {copies}");
        }
    }

    #[test]
    fn a_member_is_small_for_its_share_of_the_keys() {
        for (zones, limits, expected) in [
            ("abc", &[800, 25, 800][..], Some("1")),
            ("aaaa", &[800, 400, 200, 800], Some("2")),
            ("abc", &[800, 750, 800], None),
            // The release of one member does not tell its limit.
            ("abc", &[800, 0, 800], None),
            ("abcab", &[400, 400, 800, 400, 400], None),
            ("abcab", &[800, 800, 800, 800, 800], None),
            ("abcab", &[400, 400, 800, 200, 400], Some("3")),
            ("", &[], None),
        ] {
            let member = |(id, (zone, limit)): (usize, _)| json!({"id": id.to_string(), "zone": zone, "report": {"memory_limit_bytes": limit}});
            let members = Vec::from_iter(zones.chars().zip(limits).enumerate().map(member));
            let status = Status::of(&json!({"replication": 3, "members": members})).unwrap();
            let named = small_member(&status).map(|cause| json!(cause)["id"].take());
            assert_eq!(named, expected.map(Value::from), "{zones} with {limits:?}");
        }
    }

    #[test]
    fn the_loss_of_a_member_is_judged_by_its_heirs() {
        for (zones, copies, full, expected) in [
            ("abcabcabc", 3, 60, None),
            ("abcabcabc", 3, 70, Some(105)),
            ("abcabc", 3, 60, Some(120)),
            ("abcabc", 2, 80, None),
            ("aaaaa", 3, 75, None),
            ("aaaaa", 3, 96, Some(120)),
            ("abc", 3, 100, None),
        ] {
            let report = json!({"memory_bytes": full, "memory_limit_bytes": 100});
            let member = |zone| json!({"id": "n", "zone": zone, "report": report});
            let members = Vec::from_iter(zones.chars().map(member));
            let status = Status::of(&json!({"replication": copies, "members": members})).unwrap();
            let expected = expected.map(|percent| Cause::LossWouldEvict { id: "n", percent });
            assert_eq!(loss_would_evict(&status), expected, "{zones} at {full}");
        }
    }

    #[test]
    fn a_lost_member_is_named_once_with_one_piece_of_advice() {
        let lost = json!([{"id": "n6", "zone": "c"}]);
        let report = json!({"lost_members": lost, "symptoms": {"outdated_founding_size": 6}});
        let member = |zone| json!({"id": "n", "zone": zone, "state": "alive", "report": report});
        let members = Vec::from_iter("abcab".chars().map(member));
        let status = Status::of(&json!({"replication": 3, "members": members})).unwrap();
        let causes = Vec::from_iter(Verdict::of(&status).reasons.iter().map(|it| it.cause));
        assert_eq!(
            causes,
            [Cause::MemberLost {
                id: "n6",
                zone: "c"
            }]
        );
    }

    #[test]
    fn the_worst_reason_decides() {
        for (mut cluster, expected) in [
            (json!({"rebalancing": true}), Health::Degraded),
            (json!({"joining": true, "fenced": true}), Health::Joining),
            (json!({"fenced": true}), Health::Critical),
            (json!({"majority_lost": true}), Health::Critical),
            (json!({"partitions_without_quorum": 1}), Health::Critical),
        ] {
            cluster["members"] = json!([{"state": "dead"}]);
            assert_eq!(health(&cluster), expected, "{cluster}");
        }
    }
}
