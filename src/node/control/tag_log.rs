//! Which invalidations go to the [tag log](crate::cluster::membership::TagLog), and how its marks
//! reach the cores.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::{Clear, Control};
use crate::cluster::membership::{BATCH_TAGS_MAX, KNOWS_TAG_LOG, Tags};
use crate::store::TagMarks;

/// The pause after a round that logged several requests. A round costs every node the same however
/// many it serves, so under load a few large ones are much cheaper.
pub(super) const ROUND_REST: Duration = Duration::from_millis(10);

/// By default the log may take 1/N of the memory of the process, up to [`AUTO_BYTES_MAX`].
const AUTO_SHARE: u64 = 16;
const AUTO_BYTES_MAX: u64 = 128 << 20;

impl Control {
    /// Whether the log can take this request.
    pub(super) fn may_log(&self, clear: &Clear) -> bool {
        let mut names = clear.names.iter().flatten();
        names.all(|name| name.as_tag().is_some())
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
