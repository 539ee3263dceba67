//! The shell of invalidation, as the control thread is in a node, and the check of every answer.

use hypercache_data::clock::Version;
use hypercache_data::cluster::invalidation::{self, Cleared, CoreTask, Limits, Request, RoundId};
use hypercache_data::cluster::membership::State;
use hypercache_data::commands::NotCleared;
use hypercache_data::namespace::Namespace;

use crate::world::{Clear, Event, Process, What, World};

/// A client is the index of its [`Asked`].
pub type Invalidation = invalidation::Invalidation<usize, Sender>;

/// Who sent a membership message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sender {
    pub node: usize,
    /// The life and round that wait for the reply.
    pub round: Option<(u32, RoundId)>,
}

/// A client's request.
pub struct Asked {
    what: Option<What>,
    /// The node, and its life.
    of: (usize, u32),
    /// The nodes that it has taken for live ever since: their lives, and their newest versions then.
    live: Vec<(usize, u32, Version)>,
    pub result: Option<Result<Cleared, NotCleared>>,
}

impl Process {
    fn newest(&self) -> Version {
        let cores = self.cores.iter();
        cores.map(|core| core.local().newest()).max().unwrap()
    }

    fn takes_for_live(&self, other: &Process) -> bool {
        self.membership.members().any(|member| {
            member.identity == *other.membership.me() && member.state <= State::Suspect
        })
    }
}

impl World {
    /// Tells a node to have the cluster forget something. Returns the index in `asked`.
    pub fn clear(&mut self, index: usize, what: What) -> usize {
        let namespace = match what {
            What::Namespace(namespace) | What::NamespaceSoftly(namespace) => namespace,
            _ => Namespace::DEFAULT,
        };
        let names = what.name().map(|name| vec![name]);
        self.invalidate(index, Request { namespace, names }, Some(what))
    }

    /// The same for any request. Its answer is checked only if `what` says what it is.
    pub fn invalidate(&mut self, index: usize, request: Request, what: Option<What>) -> usize {
        let asker = &self.nodes[index];
        let live = self
            .up()
            .filter(|&it| asker.takes_for_live(&self.nodes[it]));
        let live = live.map(|it| (it, self.nodes[it].life, self.nodes[it].newest()));
        let asked = Asked {
            what,
            of: (index, asker.life),
            live: live.collect(),
            result: None,
        };
        let number = self.asked.len();
        self.asked.push(asked);
        let limits = Limits {
            marks: if self.logs_tags { 0 } else { 100 },
            tag_log_bytes: u64::MAX,
        };
        self.drive(index, |invalidation, members, now, rng| {
            invalidation.ask(request, limits, number);
            invalidation.tick(members, now, rng);
        });
        self.follow_up(index);
        number
    }

    /// Cores begin at once. Where the network is slow they are too, so that things happen meanwhile.
    pub fn run_on_cores(&mut self, index: usize, task: &CoreTask) {
        let (now, life) = (self.time_of(index), self.nodes[index].life);
        let version = match task {
            CoreTask::Forget(what) => {
                let cores = self.nodes[index].cores.iter_mut();
                let versions = cores.map(|core| core.local_mut().forget(what, now));
                let version = versions.max().unwrap();
                let open = self
                    .asked
                    .iter()
                    .filter(|it| it.of == (index, life) && it.result.is_none());
                let clears = open.filter_map(|asked| asked.what).map(|what| Clear {
                    what,
                    version,
                    asked: self.now,
                    asked_of: (index, life),
                    known: None,
                });
                self.clears.extend(clears);
                version
            }
            CoreTask::Report | CoreTask::Update => {
                let newest = self.nodes[index].newest();
                self.give_tag_marks(index);
                self.renew_view(index);
                newest
            }
        };
        let delay = self.rng.below(1 + self.network.delay_ms_max as usize / 8);
        let node = index;
        self.schedule(
            delay as u64,
            Event::CoresDone {
                node,
                life,
                version,
            },
        );
    }

    /// Stops expecting anything of the nodes that `index` has given up.
    pub fn follow_asked(&mut self, index: usize) {
        let asker = &self.nodes[index];
        let is_open = |it: &&mut Asked| it.result.is_none() && it.of == (index, asker.life);
        for asked in self.asked.iter_mut().filter(is_open) {
            (asked.live).retain(|&(node, ..)| asker.takes_for_live(&self.nodes[node]));
        }
    }

    /// After `everywhere`, every live node has it, and it covers all that they had when it was asked for.
    pub fn answer(&mut self, number: usize, result: Result<Cleared, NotCleared>) {
        self.follow_asked(self.asked[number].of.0);
        let asked = &mut self.asked[number];
        assert!(asked.result.replace(result).is_none(), "answered twice");
        let (
            Some(what),
            Ok(Cleared {
                version,
                everywhere: true,
            }),
        ) = (asked.what, result)
        else {
            return;
        };
        for &(index, life, newest) in &asked.live {
            let node = &self.nodes[index];
            let wrong = match () {
                () if !node.up || node.life != life => continue,
                () if newest > version => "had a newer write",
                () if !what.is_known_to(node, version) => "does not know it",
                () => continue,
            };
            let wrong =
                format!("{what:?} up to {version:?} is everywhere, but node {index} {wrong}");
            self.false_answer.get_or_insert(wrong);
        }
    }
}
