//! Which invalidations go to the [tag log](crate::cluster::membership::TagLog), and how its marks
//! reach the cores.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use super::{Clear, Control};
use crate::cluster::membership::{BATCH_TAGS_MAX, KNOWS_TAG_LOG, Tags};
use crate::namespace::Namespace;
use crate::store::{Name, TagMarks};

/// The pause after a round with several requests for tags. A round costs every node the same however
/// many it serves, so under load a few large ones are much cheaper.
pub(super) const ROUND_REST: Duration = Duration::from_millis(20);

/// A namespace stays with the log while its requests are this close together. At such rates, filling
/// its marks again whenever they expire would cost the cores thousands of views.
const BUSY_GAP: Duration = Duration::from_millis(100);

/// By default the log may take 1/N of the memory of the process, up to [`AUTO_BYTES_MAX`].
const AUTO_SHARE: u64 = 16;
const AUTO_BYTES_MAX: u64 = 128 << 20;

/// When each busy namespace last used the log.
#[derive(Default)]
pub(super) struct BusyNamespaces(BTreeMap<Namespace, Instant>);

impl BusyNamespaces {
    pub(super) fn contains(&self, namespace: &Namespace) -> bool {
        let last = self.0.get(namespace);
        last.is_some_and(|last| last.elapsed() < BUSY_GAP)
    }

    pub(super) fn note(&mut self, logged: &[Tags]) {
        let now = Instant::now();
        self.0.retain(|_, last| now - *last < BUSY_GAP);
        self.0
            .extend(logged.iter().map(|tags| (tags.namespace, now)));
    }
}

impl Clear {
    pub(super) fn is_of_tags(&self) -> bool {
        let is_tag = |name: &Name| name.as_tag().is_some();
        self.names
            .as_ref()
            .is_some_and(|names| names.iter().all(is_tag))
    }
}

impl Control {
    /// Whether the log can take this request.
    pub(super) fn may_log(&self, clear: &Clear) -> bool {
        clear.is_of_tags()
            && self.view().protocol() >= KNOWS_TAG_LOG
            && self.tag_log_bytes() < self.tag_log_limit()
    }

    fn tag_log_limit(&self) -> u64 {
        match (self.node.settings.tag_log, self.node.memory.process.get()) {
            (Some(limit), _) => limit.0,
            (None, 0) => AUTO_BYTES_MAX,
            (None, process) => AUTO_BYTES_MAX.min(process / AUTO_SHARE),
        }
    }

    pub fn logged_tags(&self) -> u64 {
        self.tag_marks().len() as u64
    }

    pub fn tag_log_bytes(&self) -> u64 {
        self.membership.borrow().tag_log().bytes() as u64
    }

    /// The log's marks, as cores take them.
    pub(super) fn tag_marks(&self) -> TagMarks {
        self.membership.borrow().tag_log().marks().clone()
    }
}

/// The tags of these requests, as few batches.
pub(super) fn batches<'c>(clears: impl Iterator<Item = &'c Clear>) -> Vec<Tags> {
    let mut groups = BTreeMap::<_, BTreeSet<_>>::new();
    for clear in clears {
        let names = clear.names.iter().flatten();
        for (tag, is_soft) in names.filter_map(|name| name.as_tag()) {
            let group = groups.entry((clear.namespace, is_soft)).or_default();
            group.insert(tag);
        }
    }
    let mut batches = Vec::new();
    for ((namespace, is_soft), tags) in groups {
        let tags = Vec::from_iter(tags);
        batches.extend(tags.chunks(BATCH_TAGS_MAX).map(|tags| Tags {
            namespace,
            is_soft,
            tags: tags.into(),
        }));
    }
    batches
}
