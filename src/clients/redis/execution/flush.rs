//! Clears a database, or everything but the scripts.
//!
//! The cluster can clear one namespace or all of them. So FLUSHALL reads the scripts first, and
//! stores them again before it replies.

use super::script::script_key;
use super::{Call, Called, Job};
use crate::clients::keyspace::keys::value_in;
use crate::clients::keyspace::scan;
use crate::clients::redis::render::RedisFormat;
use crate::clients::redis::reply::{Error, OK};
use crate::clients::service::{Answer, Step};
use crate::commands::{
    Action, Command, CommandId, Condition, Consistency, Fanout, NotCleared, Outcome,
};
use crate::hash::PARTITION_COUNT;
use crate::namespace::Namespace;
use crate::server::Pipeline;
use crate::store::ValueIn;

/// How many scripts are read, and how many bytes of them outlive a FLUSHALL.
const SCRIPTS_MAX: usize = 10_000;
const SCRIPT_BYTES_MAX: usize = 16 << 20;

/// Returns a job that clears one namespace, or all. `options` is the index of the optional ASYNC or
/// SYNC argument.
///
/// # Errors
///
/// For any other argument.
pub fn flush(call: &Call<'_, '_>, options: usize, namespace: Option<Namespace>) -> Called {
    // The option is ignored: clearing is immediate either way.
    let is_known = |option: &[u8]| {
        option.eq_ignore_ascii_case(b"ASYNC") || option.eq_ignore_ascii_case(b"SYNC")
    };
    if call.args.len() > options + 1 || !call.args.from(options).all(is_known) {
        return Err(Error::syntax());
    }
    Ok(Some(Job::Clear(Work {
        namespace,
        asked: Vec::new(),
        scripts: Vec::new(),
        stage: match namespace {
            Some(_) => Stage::Clear,
            None => Stage::List,
        },
    })))
}

/// A flush in progress.
#[derive(Debug)]
pub struct Work {
    /// `None` for all.
    namespace: Option<Namespace>,
    stage: Stage,
    asked: Vec<CommandId>,
    scripts: Vec<Saved>,
}

/// What the next step does.
#[derive(Clone, Copy, Debug)]
enum Stage {
    List,
    Read,
    Clear,
    Restore,
    Reply,
}

/// The item of a script.
#[derive(Debug)]
struct Saved {
    key: Box<[u8]>,
    text: Box<[u8]>,
    attributes: Box<[u8]>,
}

impl Work {
    /// See [`Job::collected`](crate::clients::service::Job::collected).
    pub fn collected(&self) -> usize {
        self.scripts.iter().map(|script| script.text.len()).sum()
    }

    /// See [`Job::step`](crate::clients::service::Job::step). A script that cannot be read or
    /// stored is lost, and its clients get NOSCRIPT; that is no reason to refuse the flush.
    pub fn step(
        &mut self,
        pipeline: &mut Pipeline<RedisFormat>,
        answer: Option<Answer>,
    ) -> Result<Step, Error> {
        let fanout = &mut pipeline.fanout;
        let (stage, step) = match (self.stage, answer) {
            (Stage::List, _) => {
                let all = scan::Request::of_partitions(0..PARTITION_COUNT, b"*");
                (Stage::Read, Step::Keys(all.within(Namespace::SCRIPTS)))
            }
            (Stage::Read, answer) => {
                if let Some(Answer::Keys(found)) = answer {
                    self.read(&found.keys, fanout);
                }
                (Stage::Clear, Step::Commands)
            }
            (Stage::Clear, _) => {
                self.save(fanout);
                (Stage::Restore, Step::Clear(self.namespace))
            }
            (Stage::Restore, Some(Answer::Cleared(Err(why)))) => return Err(refused(why)),
            (Stage::Restore, _) => {
                self.restore(fanout);
                (Stage::Reply, Step::Commands)
            }
            (Stage::Reply, _) => {
                pipeline.responses.bytes.extend_from_slice(OK);
                (Stage::Reply, Step::Done)
            }
        };
        self.stage = stage;
        Ok(step)
    }

    fn read(&mut self, hashes: &[Box<[u8]>], fanout: &mut Fanout) {
        fanout.reset();
        fanout.limit_copies(SCRIPT_BYTES_MAX);
        for key in hashes.iter().take(SCRIPTS_MAX).map(|hash| script_key(hash)) {
            self.asked
                .push(fanout.ask(Command::new(&key, Action::Get, Consistency::Quorum)));
        }
    }

    fn save(&mut self, fanout: &mut Fanout) {
        let mut bytes = 0;
        for asked in self.asked.drain(..) {
            if let Some((key, Outcome::Found(found))) = fanout.outcome(asked)
                && bytes < SCRIPT_BYTES_MAX
            {
                bytes += found.value.bytes().len();
                self.scripts.push(Saved {
                    key: key.into(),
                    text: found.value.bytes().into(),
                    attributes: found.attributes().bytes().into(),
                });
            }
        }
        fanout.reset();
    }

    fn restore(&self, fanout: &mut Fanout) {
        for Saved {
            key,
            text,
            attributes,
        } in &self.scripts
        {
            let attributes = (!attributes.is_empty()).then_some(ValueIn::Bytes(attributes));
            let put = Action::put_if(Condition::Any, value_in(text), attributes, None);
            fanout.ask(Command::new(key, put, Consistency::Quorum));
        }
    }
}

fn refused(why: NotCleared) -> Error {
    let code = match why {
        NotCleared::Joining => "LOADING",
        NotCleared::Draining => "READONLY",
        NotCleared::Busy => "TRYAGAIN",
        NotCleared::OldRelease | NotCleared::TooMany | NotCleared::TableFull => "ERR",
    };
    Error::coded(code, why.to_string())
}
