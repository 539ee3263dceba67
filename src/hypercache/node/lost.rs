//! The members that were removed although they should be there. Membership forgets them, and the verdict must not.

use std::sync::Arc;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use crate::cluster::View;
use crate::settings::Settings;

/// After this time, the smaller cluster is taken to be what its operator wants.
const REMEMBERED: Duration = Duration::from_hours(24);

/// Nodes exchange this as JSON, so fields can be added.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
#[serde(default)]
pub struct LostMember {
    pub id: String,
    pub zone: String,
    /// Whether it has left in order, and did not die.
    pub has_stopped: bool,
}

/// What the settings say about the nodes that should run.
struct Expected {
    required: Vec<Arc<str>>,
    /// All that may run; `None` if there is no list of them.
    listed: Option<Vec<Arc<str>>>,
}

impl Expected {
    fn of(settings: &Settings) -> Self {
        let nodes = settings.listed_nodes().unwrap_or_default();
        let required = nodes.iter().filter(|it| !it.is_optional).map(|it| &it.id);
        match nodes.is_empty() {
            true => Self {
                required: settings.seed_ids().cloned().collect(),
                listed: None,
            },
            false => Self {
                required: required.cloned().collect(),
                listed: Some(nodes.iter().map(|it| Arc::clone(&it.id)).collect()),
            },
        }
    }

    /// A node that has left in order is missed only if it is required: the cluster may be shrinking.
    fn misses(&self, member: &LostMember) -> bool {
        let has = |ids: &Vec<Arc<str>>| ids.iter().any(|id| **id == *member.id);
        match member.has_stopped {
            true => has(&self.required),
            false => self.listed.as_ref().is_none_or(has),
        }
    }
}

#[derive(Debug)]
struct Loss {
    member: LostMember,
    at: Instant,
    /// With so many members, a newcomer has replaced it.
    size: usize,
}

#[derive(Debug, Default)]
pub struct Losses {
    /// The members at the last look.
    members: Vec<LostMember>,
    /// How many the cluster had when all were last running, with the lost ones.
    size: usize,
    lost: Vec<Loss>,
}

impl Losses {
    /// Returns the members that are lost now.
    pub fn follow(&mut self, view: &View, settings: &Settings, now: Instant) -> Vec<LostMember> {
        let members = view.members().into_iter().map(|node| LostMember {
            id: node.id.to_string(),
            zone: node.zone.name().to_owned(),
            has_stopped: node.draining,
        });
        let running = view
            .nodes()
            .filter(|(ix, node)| view.reachable(*ix) && !node.draining);
        self.note(
            members.collect(),
            running.count(),
            || Expected::of(settings),
            now,
        );
        self.lost.iter().map(|it| it.member.clone()).collect()
    }

    fn note(
        &mut self,
        members: Vec<LostMember>,
        running: usize,
        expected: impl FnOnce() -> Expected,
        now: Instant,
    ) {
        let is_member = |one: &LostMember| members.iter().any(|it| it.id == one.id);
        let removed = self.members.drain(..).filter(|it| !is_member(it));
        let size = self.size;
        self.lost.extend(removed.map(|member| Loss {
            member,
            at: now,
            size,
        }));
        if !self.lost.is_empty() {
            let expected = expected();
            self.lost.retain(|it| {
                let is_back = is_member(&it.member) || running >= it.size;
                !is_back && expected.misses(&it.member) && now - it.at < REMEMBERED
            });
        }
        if running == members.len() {
            self.size = running + self.lost.len();
        }
        self.members = members;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The lost members after these clusters. A letter is a member: dead in upper case, and stopped before a `!`.
    fn lost_after(clusters: &[&str], required: &str, listed: Option<&str>) -> String {
        let ids = |letters: &str| Vec::from_iter(letters.chars().map(|it| it.to_string().into()));
        let mut losses = Losses::default();
        for cluster in clusters {
            let member = |word: &str| LostMember {
                id: word[..1].to_lowercase(),
                zone: String::new(),
                has_stopped: word.ends_with('!'),
            };
            let running = cluster.split(' ').filter(|it| *it == member(it).id).count();
            let expected = || Expected {
                required: ids(required),
                listed: listed.map(ids),
            };
            let members = cluster.split(' ').map(member).collect();
            losses.note(members, running, expected, Instant::now());
        }
        losses.lost.iter().map(|it| &*it.member.id).collect()
    }

    #[test]
    fn a_dead_member_is_lost_until_it_is_back_or_replaced() {
        for (clusters, expected) in [
            (&["a b c", "a b C"][..], ""),
            (&["a b c", "a b C", "a b", "a b"], "c"),
            (&["a b c", "a b C", "a b", "a b c"], ""),
            (&["a b c", "a b C", "a b", "a b d"], ""),
            (&["a b c", "a b C d", "a b d"], ""),
            (
                &["a b c d", "a b c D", "a b c", "a b C", "a b", "a b d"],
                "c",
            ),
        ] {
            assert_eq!(lost_after(clusters, "", None), expected, "{clusters:?}");
        }
    }

    #[test]
    fn a_member_that_the_operator_has_taken_away_is_not_lost() {
        let (stops, dies) = (["a b c", "a b c!", "a b"], ["a b c", "a b C", "a b"]);
        assert_eq!(lost_after(&stops, "abc", Some("abc")), "c");
        assert_eq!(lost_after(&stops, "ab", Some("abc")), "");
        assert_eq!(lost_after(&dies, "ab", Some("abc")), "c");
        assert_eq!(lost_after(&dies, "ab", Some("ab")), "");
    }
}
