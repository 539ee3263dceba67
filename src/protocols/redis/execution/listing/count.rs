//! DBSIZE: adds up the counts that the owners of each partition keep.
//!
//! Owners disagree while a write is on its way to one of them, so such partitions are counted again. Then
//! their keys are listed, where the last write of each decides. If those are too many, most owners decide.
//!
//! Until a clear or an invalidation has been swept, owners have to scan for their counts. The count then goes in
//! rounds that end within the peer timeout.

use std::sync::Arc;

use super::{Error, Listing, Steps};
use crate::hash::PARTITION_COUNT;
use crate::job::Awaited;
use crate::keyspace::scan::{Goal, Request, Tally};
use crate::redis::reply::push_integer;
use crate::store::Position;

/// While owners have to scan, so many keys are listed before any is counted. A listing also leaves out the keys
/// of a clear that other nodes have yet to hear of.
const KEYS_LISTED_FIRST: usize = 10_000;

/// How often the owners of a partition are asked for their counts, until they agree.
const COUNTS_MAX: usize = 3;

/// The most keys that one DBSIZE lists because their owners disagree. Full nodes that evict never quite agree.
const DISPUTED_KEYS_MAX: usize = 50_000;

impl Listing {
    /// DBSIZE
    pub async fn count(self, steps: &mut Steps<'_>) -> Result<(), Error> {
        let keys = Count::of(self).run(steps).await?;
        push_integer(&mut steps.pipeline.responses.bytes, keys as i64);
        Ok(())
    }
}

/// A DBSIZE in progress.
struct Count {
    listing: Listing,
    /// The keys before the listing's position.
    keys: usize,
    /// Up to here, pages take the place of a round that failed to count.
    paged_until: Position,
    /// What is left of [`DISPUTED_KEYS_MAX`].
    listable: usize,
}

impl Count {
    fn of(mut listing: Listing) -> Self {
        // Only all owners together can settle a dispute.
        listing.awaited = Awaited::Quorum;
        Self {
            listing,
            keys: 0,
            paged_until: Position::START,
            listable: DISPUTED_KEYS_MAX,
        }
    }

    async fn run(mut self, steps: &mut Steps<'_>) -> Result<usize, Error> {
        // Owners that have to scan after all may answer only the shorter rounds in time.
        if self.listing.has_counts && self.add_counts(PARTITION_COUNT, steps).await.is_ok() {
            return Ok(self.keys);
        }
        while self.listing.next < Position::END {
            let partitions = self.listing.partitions_counted;
            if self.takes_page() {
                self.add_page(steps).await?;
            } else if self.add_counts(partitions, steps).await.is_err() {
                self.fall_back_to_pages();
            }
        }
        Ok(self.keys)
    }

    fn takes_page(&self) -> bool {
        self.keys < KEYS_LISTED_FIRST || self.listing.next < self.paged_until
    }

    /// One partition can have more keys than its owners count in time.
    fn fall_back_to_pages(&mut self) {
        let end = self.listing.end_of(self.listing.partitions_counted);
        self.paged_until = Position::of_partition(end);
    }

    async fn add_page(&mut self, steps: &mut Steps<'_>) -> Result<(), Error> {
        self.keys += self.listing.advance(steps).await?.len();
        if self.keys < KEYS_LISTED_FIRST {
            // The range was sized from all databases, and this one may have fewer keys.
            self.listing.partitions = PARTITION_COUNT.min(2 * self.listing.partitions);
        }
        Ok(())
    }

    /// Adds the keys of the next partitions. After an error it has added none.
    async fn add_counts(&mut self, partitions: usize, steps: &mut Steps<'_>) -> Result<(), Error> {
        let mut request = self.listing.request_of(Goal::Count, partitions);
        let (mut keys, mut disputed) = (0, Vec::new());
        for _ in 0..COUNTS_MAX {
            disputed = tallies(&request, steps).await?;
            let agreed = disputed.extract_if(.., |it| !it.is_disputed);
            keys += agreed.map(|it| it.keys).sum::<usize>();
            if disputed.is_empty() {
                break;
            }
            request.scope = Some(Arc::new(disputed.iter().map(|it| it.partition).collect()));
        }
        if !disputed.is_empty() {
            keys += self.keys_of_disputed(&disputed, steps).await?;
        }
        self.keys += keys;
        self.listing.next = Position::of_partition(self.listing.end_of(partitions));
        Ok(())
    }

    async fn keys_of_disputed(
        &mut self,
        disputed: &[Tally],
        steps: &mut Steps<'_>,
    ) -> Result<usize, Error> {
        let most: usize = disputed.iter().map(|it| it.most).sum();
        let Some(listable) = self.listable.checked_sub(most) else {
            return Ok(disputed.iter().map(|it| it.keys).sum());
        };
        self.listable = listable;
        let (mut listing, mut keys) = (self.listing.clone(), 0);
        listing.narrow(&disputed.iter().map(|it| it.partition).collect());
        while listing.next < Position::END {
            keys += listing.advance(steps).await?.len();
        }
        Ok(keys)
    }
}

/// Asks all nodes for their counts, and again if the owners have changed meanwhile.
async fn tallies(request: &Request, steps: &mut Steps<'_>) -> Result<Vec<Tally>, Error> {
    loop {
        let rosters = steps.core.context().view.rosters();
        let counts = Listing::gather(request, Awaited::Quorum, steps)
            .await?
            .into_counts();
        let view = steps.core.context().view;
        if view.rosters() == rosters {
            return Ok(counts.into_tallies(view));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::listing;
    use super::*;

    #[test]
    fn pages_repeat_only_the_range_that_a_count_failed_on() {
        let mut count = Count::of(listing());
        count.keys = KEYS_LISTED_FIRST;
        assert!(!count.takes_page());
        count.fall_back_to_pages();
        for next in [Position::START, Position::of_partition(901).at_offset(7)] {
            count.listing.next = next;
            assert!(count.takes_page());
        }
        count.listing.next = Position::of_partition(3000);
        assert!(!count.takes_page());
    }
}
