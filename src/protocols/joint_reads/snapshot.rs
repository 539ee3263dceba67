//! Reads the keys of a joint read as one transaction that writes nothing. It may hold them, and so always ends.

use std::sync::Arc;

use crate::clock::{Origin, UnixMs};
use crate::commands::change::Present;
use crate::commands::transaction::{Transact, Writes};
use crate::commands::{Consistency, Found, Outcome};
use crate::job::Steps;
use crate::server::pipeline::{FirstTry, StoredKeys};
use crate::store::{Attributes, ValueView};
use crate::update::Shared;

pub type Item = Found<Box<[u8]>>;

#[derive(Debug)]
struct Snapshot {
    keys: StoredKeys,
    bytes_max: usize,
    heeds_waypoints: bool,
    /// One for each key that can exist. `None` if they have grown too large.
    items: Shared<Option<Vec<Option<Item>>>>,
}

impl Transact for Snapshot {
    fn keys(&self, visit: &mut dyn FnMut(&[u8], bool)) {
        let keys = self.keys.iter().filter(|key| !key.is_empty());
        keys.for_each(|key| visit(key, true));
    }

    fn decide(&self, items: &[Option<Present<'_>>], _: UnixMs) -> Option<Writes> {
        let copy = |item: &Present<'_>| Found {
            value: item.value.into(),
            attributes: (item.attributes != Attributes::NONE)
                .then(|| item.attributes.bytes().into()),
            version: item.version,
            origin: item.origin.unwrap_or(Origin::DENIAL),
            expires_at: item.expires_at,
        };
        let bytes: usize = items.iter().flatten().map(|it| it.value.len()).sum();
        let copies = items.iter().map(|it| it.as_ref().map(copy));
        *self.items.get() = (bytes <= self.bytes_max).then(|| copies.collect());
        Some(Writes::new())
    }

    fn may_write(&self, _: usize) -> bool {
        false
    }

    fn only_reads(&self) -> bool {
        true
    }

    fn heeds_waypoints(&self) -> bool {
        self.heeds_waypoints
    }
}

/// The item of each key that can exist. `None` if they exceed `bytes_max`, or if owners have failed.
pub async fn read<F>(
    first: &FirstTry,
    level: Consistency,
    bytes_max: usize,
    steps: &mut Steps<'_, F>,
) -> Option<Vec<Option<Item>>> {
    let snapshot = Arc::new(Snapshot {
        keys: first.keys.clone(),
        bytes_max,
        heeds_waypoints: first.heeds_waypoints,
        items: Shared::default(),
    });
    let outcome = steps.transact(Arc::clone(&snapshot) as _, level).await;
    matches!(outcome, Outcome::Stored(_)).then(|| snapshot.items.get().take())?
}

pub fn outcome(item: &Option<Item>) -> Outcome<ValueView<'_>> {
    let found = item.as_ref().map(|item| Found {
        value: ValueView::Bytes(&item.value),
        attributes: item.attributes.as_deref().map(ValueView::Bytes),
        version: item.version,
        origin: item.origin,
        expires_at: item.expires_at,
    });
    found.map_or(Outcome::Missing, Outcome::Found)
}
