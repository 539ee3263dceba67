//! Leases: a client's exclusive right to recompute a missing or stale value.
//!
//! Among concurrent readers of such a key, one gets the lease ([`crate::cluster::leases`]) and a
//! [`LeaseToken`]. It presents the token to fill the key, and the write succeeds only if the key is
//! unchanged since the grant ([`Condition::Lease`](super::Condition::Lease)). So a fill needs no
//! lease state. If losing an owner leaves two clients with a lease, the second fill is refused.
//!
//! **Version.** A token's version must be below that of every write that begins after the grant, on
//! any node. The grantor's clock cannot provide that, because another node's may lag. So the token
//! carries the newest version of the key known to the grantor, if it was written within the last
//! [`APART_MS_MAX`], the maximum skew in cluster time. Otherwise it carries the window's start.
//!
//! **Marks** ([`crate::store::Marks`]). During the computation, one of the value's tags may be
//! marked, or its key soft-marked, without changing the stored item. So a token's version is above
//! all such marks known to the grantor, and any higher mark came later. Mark versions run ahead of
//! the clock, so a node unaware of a mark may write the key below the token's version. To detect
//! such a write, the token includes a short hash of the version the grantor saw.
//!
//! **Lifetime.** A token older than the tombstone TTL cannot rule out a delete. It is refused,
//! unless the key still has the token's version.

use std::num::NonZeroU64;

use super::Outcome;
use crate::clock::{UnixMs, VERSION_AHEAD_MS_MAX, Version};
use crate::hash::splitmix64;
use crate::store::{Attributes, Resident, ValueView};

/// The longest lease.
pub const LEASE_MS_MAX: u32 = 60_000;

/// The maximum skew in cluster time between two nodes.
pub const APART_MS_MAX: u64 = 5_000;

/// A reader's request for a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaseAsk {
    /// How long it may take to compute the value; at most [`LEASE_MS_MAX`].
    pub lease_ms: u32,
    /// Whether to lease a missing key too, or only refresh an existing value.
    pub of_missing: bool,
    /// When to refresh a value early.
    pub refresh: Refresh,
}

/// When to recompute a value that is still fresh.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refresh {
    /// Only once it is stale.
    Never,
    /// After this many thousandths of its fresh lifetime.
    After(u16),
    /// When fewer than this many milliseconds of freshness remain.
    Within(u32),
}

impl LeaseAsk {
    /// Whether a value with this version, attributes and expiry is due for recomputation.
    pub fn is_due(
        &self,
        version: Version,
        attributes: Attributes<'_>,
        expires_at: Option<UnixMs>,
        now: UnixMs,
    ) -> bool {
        let Some(fresh_until) = attributes.fresh_until().or(expires_at) else {
            return false;
        };
        let left_ms = fresh_until.0.saturating_sub(now.0);
        if left_ms == 0 {
            return true;
        }
        match self.refresh {
            Refresh::Never => false,
            Refresh::Within(ms) => left_ms < u64::from(ms),
            Refresh::After(share) => {
                let age_ms = now.0.saturating_sub(version.stamped_at().0);
                let life_ms = u128::from(age_ms) + u128::from(left_ms);
                1000 * u128::from(age_ms) >= u128::from(share) * life_ms
            }
        }
    }

    /// Like [`LeaseAsk::is_due`], for the outcome of a read.
    pub fn is_due_after(&self, read: &Outcome<ValueView<'_>>, now: UnixMs) -> bool {
        match read {
            Outcome::Missing => self.of_missing,
            Outcome::Found(found) => {
                self.is_due(found.version, found.attributes(), found.expires_at, now)
            }
            _ => false,
        }
    }
}

/// Proof of a lease, encoding the key's state at the grant. Clients see an opaque number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaseToken(NonZeroU64);

/// What the grantor knew of the key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Known {
    /// No recent write. The token's version is the start of the skew window.
    Nothing = 0,
    /// A recent write that had expired or was cleared, so owners may have dropped it.
    Gone = 1,
    /// A recent write that owners still have.
    There = 2,
    /// Nothing newer than the last tag or soft mark. The token's version is above that mark.
    Marked = 3,
}

/// Set in every token. It is above all versions, so a version is never mistaken for a token.
const MARK: u64 = 1 << 62;
const KNOWN_SHIFT: u32 = 53;
const KNOWN_BITS: u64 = 3;
/// Set if the grantor had a live value, which a tag mark may since have deleted.
const HAD_VALUE: u64 = 1 << 55;
/// The bits from here up to `MARK` hold a hash of the version the grantor saw.
const TRACE_SHIFT: u32 = 56;
const TRACE_BITS: u64 = 63;

impl LeaseToken {
    /// The token for a lease granted at `now` by a node that stores `resident`. Versions below
    /// `kept_from` are cleared, and all tag and soft marks are below `after_marks`.
    pub fn new(
        resident: Option<Resident>,
        kept_from: Version,
        after_marks: Version,
        now: UnixMs,
    ) -> Self {
        let lately = Version::at(UnixMs(now.0.saturating_sub(APART_MS_MAX)));
        let resident = resident.filter(|item| item.version >= kept_from);
        let item = resident.filter(|item| item.version > lately);
        let (version, known) = match item {
            Some(item) => {
                let known = if has_ended(&item, now) {
                    Known::Gone
                } else {
                    Known::There
                };
                (item.version, known)
            }
            None if kept_from > lately => (kept_from, Known::Gone),
            None => (lately, Known::Nothing),
        };
        let (version, known) = match after_marks > version {
            true => (after_marks, Known::Marked),
            false => (version, known),
        };
        let has_value = resident.is_some_and(|item| !item.tombstone && !has_ended(&item, now));
        let number = MARK
            | trace_of(resident) << TRACE_SHIFT
            | if has_value { HAD_VALUE } else { 0 }
            | (known as u64) << KNOWN_SHIFT
            | version.get();
        Self(NonZeroU64::new(number).unwrap_or(NonZeroU64::MAX))
    }

    /// Decodes a client's number; `None` if it is not a token.
    pub fn from_number(number: u64) -> Option<Self> {
        let is_one = (MARK..2 * MARK).contains(&number);
        NonZeroU64::new(number).filter(|_| is_one).map(Self)
    }

    /// The number sent to clients.
    pub fn number(self) -> u64 {
        self.0.get()
    }

    /// Any newer write came after the grant, or was unknown to the grantor.
    pub fn version(self) -> Version {
        Version::new(self.number() & Version::MAX.get()).unwrap_or_default()
    }

    fn known(self) -> Known {
        match self.number() >> KNOWN_SHIFT & KNOWN_BITS {
            0 => Known::Nothing,
            1 => Known::Gone,
            2 => Known::There,
            _ => Known::Marked,
        }
    }

    /// Whether the key was invalidated since the grant. `newest` is its newest known item, and
    /// `unmarked_from` the lowest version that no mark covers.
    pub fn is_void(self, newest: Option<Resident>, unmarked_from: Version) -> bool {
        let had_value = self.number() & HAD_VALUE != 0;
        unmarked_from > self.version() || had_value && newest.is_some_and(|item| item.tombstone)
    }

    /// Whether the key is provably unchanged since the grant. `newest` is the newest item in a
    /// quorum of owners, `unmarked_from` the lowest version at which no mark covers the new value's
    /// key or tags, and `remembered_ms` the tombstone TTL.
    pub fn holds(
        self,
        newest: Option<Resident>,
        unmarked_from: Version,
        now: UnixMs,
        remembered_ms: u64,
    ) -> bool {
        let (version, known) = (self.version(), self.known());
        let given_at = match known {
            Known::Nothing => version.stamped_at().0 + APART_MS_MAX,
            // A lower bound: the grant may have been somewhat later.
            Known::Gone | Known::There => version.stamped_at().0,
            Known::Marked => version.stamped_at().0.saturating_sub(APART_MS_MAX),
        };
        let newer = newest.filter(|item| item.version > version);
        // No node granted a token from the far future, and no write would be newer than it.
        let is_made_up = given_at.saturating_sub(now.0) > VERSION_AHEAD_MS_MAX + APART_MS_MAX;
        if is_made_up || self.is_void(newest, unmarked_from) {
            return false;
        }
        if let Some(item) = newer {
            // Allow only an expired value that the grantor had reaped and other owners had not.
            let had_expired = item.expires_at.is_some_and(|at| at.0 <= given_at);
            return known == Known::Nothing && !item.tombstone && had_expired;
        }
        let is_the_same = newest.is_some_and(|item| item.version == version);
        let may_be_later = |item: &Resident| {
            let is_old = item.version.later(2 * APART_MS_MAX) < version;
            !is_old && !has_ended(item, now) && trace_of(newest) != self.trace()
        };
        if known == Known::Marked && newest.as_ref().is_some_and(may_be_later) {
            return false;
        }
        is_the_same || known != Known::There && given_at.saturating_add(remembered_ms) > now.0
    }

    fn trace(self) -> u64 {
        self.number() >> TRACE_SHIFT & TRACE_BITS
    }
}

fn has_ended(item: &Resident, now: UnixMs) -> bool {
    !item.tombstone && item.expires_at.is_some_and(|at| at <= now)
}

fn trace_of(item: Option<Resident>) -> u64 {
    let version = item.map_or(0, |item| item.version.get());
    splitmix64(version) & TRACE_BITS
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::Origin;
    use crate::store::NewAttributes;

    const NOW: UnixMs = UnixMs(1_800_000_000_000);
    const REMEMBERED_MS: u64 = 300_000;

    fn after(ms: u64) -> UnixMs {
        UnixMs(NOW.0 + ms)
    }

    fn written(at: u64, tombstone: bool, expires_at: Option<u64>) -> Option<Resident> {
        Some(Resident {
            version: Version::at(UnixMs(at)).next(),
            origin: Origin(1),
            tombstone,
            expires_at: expires_at.map(UnixMs),
        })
    }

    #[test]
    fn a_token_comes_back_from_its_number_and_no_version_is_one() {
        let recent = written(NOW.0 - 10, true, None);
        for known in [None, recent, written(NOW.0 - 10, false, Some(NOW.0 - 1))] {
            let token = LeaseToken::new(known, Version::ZERO, Version::ZERO, NOW);
            assert_eq!(LeaseToken::from_number(token.number()), Some(token));
        }
        for number in [0, 1, Version::MAX.get(), MARK - 1, u64::MAX] {
            assert_eq!(LeaseToken::from_number(number), None, "{number}");
        }
    }

    #[test]
    fn whatever_happens_to_a_key_after_its_lease_was_given_voids_the_token() {
        let (put, deleted) = (
            written(NOW.0 - 100, false, None),
            written(NOW.0 - 100, true, None),
        );
        let expired = written(NOW.0 - 2_000, false, Some(NOW.0 - 1_000));
        let old = written(NOW.0 - 60_000, false, None);
        for known in [None, put, deleted, expired, old] {
            let token = LeaseToken::new(known, Version::ZERO, Version::ZERO, NOW);
            let holds = |newest| token.holds(newest, Version::ZERO, after(200), REMEMBERED_MS);
            assert!(holds(known), "{known:?}");
            // A write just after the grant.
            let later = NOW
                .0
                .max(known.map_or(0, |item| item.version.stamped_at().0 + 1))
                + 10;
            assert!(!holds(written(later, true, None)), "{known:?}");
            assert!(!holds(written(later, false, Some(later + 100))));
            let cleared = Version::at(after(100));
            assert!(!token.holds(known, cleared, after(200), REMEMBERED_MS));
        }
        let token = LeaseToken::new(None, Version::ZERO, Version::ZERO, NOW);
        let behind = written(NOW.0 - APART_MS_MAX + 1, true, None);
        assert!(!token.holds(behind, Version::ZERO, after(200), REMEMBERED_MS));
    }

    #[test]
    fn what_owners_forget_one_after_the_other_voids_no_token() {
        let expired = written(NOW.0 - 2_000, false, Some(NOW.0 - 1_000));
        // The grantor had forgotten it, or the others have since.
        for (known, newest) in [(None, expired), (expired, None)] {
            let token = LeaseToken::new(known, Version::ZERO, Version::ZERO, NOW);
            assert!(token.holds(newest, Version::ZERO, after(200), REMEMBERED_MS));
        }
        // A clear just before the grant does not void the token.
        let cleared = Version::at(NOW);
        let token = LeaseToken::new(
            written(NOW.0 - 10, false, None),
            cleared,
            Version::ZERO,
            after(1),
        );
        assert!(token.holds(None, cleared, after(200), REMEMBERED_MS));
    }

    #[test]
    fn a_value_whose_tag_was_marked_while_it_was_computed_is_refused_and_one_that_is_computed_later_is_not()
     {
        let marked = |ms: u64| Version::at(after(ms + 1_500)).next();
        let recent = written(NOW.0 - 100, false, None);
        let forgotten = written(NOW.0 - 100, true, None);
        for known in [None, recent, written(NOW.0 - 60_000, false, None)] {
            let token = LeaseToken::new(known, Version::ZERO, Version::ZERO, NOW);
            assert!(!token.holds(known, marked(10), after(200), REMEMBERED_MS));
        }
        // The key's own value had the tag, and the new one has none.
        let token = LeaseToken::new(recent, Version::ZERO, Version::ZERO, NOW);
        assert!(!token.holds(forgotten, Version::ZERO, after(200), REMEMBERED_MS));
        for known in [None, recent, forgotten] {
            let token = LeaseToken::new(known, Version::ZERO, marked(0), NOW);
            assert_eq!(LeaseToken::from_number(token.number()), Some(token));
            assert!(token.holds(known, marked(0), after(200), REMEMBERED_MS));
            assert!(!token.holds(known, marked(10), after(200), REMEMBERED_MS));
            // A delete by a node that had not seen the mark.
            let deleted = written(NOW.0 + 10, true, None);
            assert!(!token.holds(deleted, marked(0), after(200), REMEMBERED_MS));
        }
    }

    #[test]
    fn the_largest_number_is_not_a_token_that_always_holds() {
        let token = LeaseToken::from_number(i64::MAX as u64).unwrap();
        assert!(!token.holds(None, Version::ZERO, NOW, REMEMBERED_MS));
    }

    #[test]
    fn a_token_is_good_while_a_delete_would_be_remembered() {
        let token = LeaseToken::new(None, Version::ZERO, Version::ZERO, NOW);
        let holds = |ms| token.holds(None, Version::ZERO, after(ms), REMEMBERED_MS);
        assert!(holds(REMEMBERED_MS - 1) && !holds(REMEMBERED_MS));
    }

    #[test]
    fn a_value_is_due_when_it_is_stale_or_as_early_as_was_asked() {
        let ask = |refresh| LeaseAsk {
            lease_ms: 1,
            of_missing: true,
            refresh,
        };
        let version = Version::at(NOW);
        let fresh = NewAttributes::default().with_fresh_until(after(1_000));
        let is_due = |refresh, ms| {
            let gone = Some(after(9_000));
            ask(refresh).is_due(version, fresh.get(), gone, after(ms))
        };
        assert!(!is_due(Refresh::Never, 999) && is_due(Refresh::Never, 1_000));
        assert!(!is_due(Refresh::After(800), 799) && is_due(Refresh::After(800), 800));
        assert!(!is_due(Refresh::Within(300), 700) && is_due(Refresh::Within(300), 701));
        let for_ever = ask(Refresh::After(1)).is_due(version, Attributes::NONE, None, after(9));
        assert!(!for_ever);
    }
}
