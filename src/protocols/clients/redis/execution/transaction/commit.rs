//! The job that runs some groups of a transaction, each on the core of its key.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use super::group::{Access, Common, Group};
use crate::clients::redis::execution::call::read_level;
use crate::clients::redis::execution::script::{self, script_key};
use crate::clients::redis::render::RedisFormat;
use crate::clients::redis::reply::Error;
use crate::clients::service::Step;
use crate::commands::change::{Decide, Present};
use crate::commands::{
    Action, Change, Command, CommandId, Condition, Consistency, Fanout, Outcome,
};
use crate::server::{Context, Pipeline};

/// The limit on the replies of the groups that run ahead of their turn.
const SPARE_BYTES_MAX: usize = 16 << 20;

/// A script that a group calls: its SHA-1, and its text if the transaction has that.
pub type Called = (Vec<u8>, Option<Arc<[u8]>>);

/// Runs groups concurrently. The client waits for the first; the others run ahead.
#[derive(Debug)]
pub struct Commit {
    common: Arc<Common>,
    groups: Vec<Arc<Group>>,
    scripts: Vec<Called>,
    /// Whether the client may cache what it reads.
    pub is_tracked: bool,
    stage: Stage,
    /// The commands in flight, each with the index of its group or script.
    asked: Vec<(usize, CommandId)>,
}

/// Reads and changes do not share a stage: a fanout whose reads find no memory is run again.
#[derive(Clone, Copy, Debug)]
enum Stage {
    Start,
    Scripts,
    Reads,
    Changes,
}

impl Commit {
    pub(super) fn new(common: &Arc<Common>, groups: Vec<Arc<Group>>, scripts: Vec<Called>) -> Self {
        Self {
            common: Arc::clone(common),
            groups,
            scripts,
            is_tracked: false,
            stage: Stage::Start,
            asked: Vec::new(),
        }
    }

    /// See [`Job::step`](crate::clients::service::Job::step). The replies go to the groups.
    pub fn step(&mut self, pipeline: &mut Pipeline<RedisFormat>, context: &Context<'_>) -> Step {
        let fanout = &mut pipeline.fanout;
        loop {
            let asked = std::mem::take(&mut self.asked);
            match self.stage {
                Stage::Start => {
                    self.begin(pipeline.responses.room);
                    self.ask_for_scripts(fanout);
                    self.stage = Stage::Scripts;
                }
                Stage::Scripts => {
                    self.keep_scripts(&asked, fanout);
                    self.ask_to_read(read_level(context.settings, self.is_tracked), fanout);
                    self.stage = Stage::Reads;
                }
                Stage::Reads => {
                    self.end_groups(&asked, fanout);
                    self.ask_to_change(fanout);
                    self.stage = Stage::Changes;
                }
                Stage::Changes => {
                    self.end_groups(&asked, fanout);
                    return Step::Done;
                }
            }
            if !self.asked.is_empty() {
                return Step::Commands;
            }
        }
    }

    fn begin(&self, room: usize) {
        let spare_bytes = (room / 2).min(SPARE_BYTES_MAX);
        self.common.spare_bytes.store(spare_bytes, Relaxed);
        for (index, group) in self.groups.iter().enumerate() {
            group.begin((index == 0).then_some(room));
        }
    }

    /// Stores the scripts that came as text, and fetches the others.
    fn ask_for_scripts(&mut self, fanout: &mut Fanout) {
        fanout.reset();
        for (index, (hash, text)) in self.scripts.iter().enumerate() {
            let action = text.as_deref().map_or(Action::Get, script::put_if_missing);
            let key = script_key(hash);
            let command = Command::new(&key, action, Consistency::Quorum);
            self.asked.push((index, fanout.ask(command)));
        }
    }

    fn keep_scripts(&self, asked: &[(usize, CommandId)], fanout: &Fanout) {
        for &(index, command) in asked {
            let (hash, text) = self.scripts[index].clone();
            let text = match (text, script::outcome(fanout, command)) {
                (Some(text), _) => Ok(text),
                (None, Outcome::Found(found)) => Ok(found.value.bytes().into()),
                (None, failed) => Err(Error::of(&failed, false).unwrap_or_else(script::no_script)),
            };
            self.common.scripts.get().insert(hash, text);
        }
    }

    fn ask_to_read(&mut self, level: Consistency, fanout: &mut Fanout) {
        fanout.reset();
        for (index, group) in self.groups.iter().enumerate() {
            match group.access {
                Access::None => end_read(group, None),
                Access::Read => {
                    let command = Command::new(&group.key, Action::Get, level);
                    self.asked.push((index, fanout.ask(command)));
                }
                Access::Change | Access::Watched(_) => {}
            }
        }
    }

    fn ask_to_change(&mut self, fanout: &mut Fanout) {
        fanout.reset();
        for (index, group) in self.groups.iter().enumerate() {
            if let Access::Change | Access::Watched(_) = group.access {
                let change = Change::Decided(Arc::clone(group) as Arc<dyn Decide>);
                let action = Action::Change(Condition::Any, change);
                let command = Command::new(&group.key, action, Consistency::Linearizable);
                self.asked.push((index, fanout.ask(command)));
            }
        }
    }

    fn end_groups(&self, asked: &[(usize, CommandId)], fanout: &Fanout) {
        for &(index, command) in asked {
            let group = &self.groups[index];
            match script::outcome(fanout, command) {
                Outcome::Found(found) => end_read(group, Some(found.present())),
                Outcome::Missing => end_read(group, None),
                // It ran ahead, and reads again in its turn.
                Outcome::OverBudget if index > 0 => {}
                outcome => group.end(Error::of(&outcome, false)),
            }
        }
    }
}

/// Answers a group that changes nothing.
fn end_read(group: &Group, present: Option<Present<'_>>) {
    let _ = group.decide(present, group.moment().now);
    group.end(None);
}
