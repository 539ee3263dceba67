//! Runs a [`Procedure`] as a job on the cluster: as a transaction if it writes, and otherwise in steps of reads.
//! If those may not have seen one moment, it runs again as a transaction.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use super::admission::JobMemory;
use super::procedure::{Extent, Item, Items, Keys, Keyspace, Procedure, Visit, working_bytes};
use super::transaction::slot;
use super::{Call, Called, Steps, by_reference, job, query};
use crate::budget::ConnectionBudget;
use crate::budget::working::{self, COUNTED_BYTES_MIN};
use crate::commands::{self, Action, Command, Consistency, Outcome};
use crate::job::Boxed;
use crate::joint_reads::{self, Check};
use crate::keyspace::batch::ITEM_BYTES;
use crate::keyspace::keys;
use crate::namespace::Namespace;
use crate::redis::parser::OwnedArgs;
use crate::redis::render::over_budget;
use crate::redis::reply::Error;
use crate::redis::time::Moment;
use crate::store::ValueIn;
use crate::telemetry::latency::Operation;

/// How many keys [`Keyspace::read_each`] reads before it knows how large they are.
const FIRST_READS: usize = 8;

/// Runs a command on the cluster.
pub fn begin(call: &Call<'_, '_>, procedure: Procedure) -> Called {
    let key_count = call.command.concerns(call.args).count();
    let (command, table) = (call.command, call.table);
    let is_transaction = command.writes();
    if !is_transaction {
        call.check_keys(key_count)?;
    }
    let (database, resp, moment) = (call.session.database, call.session.resp, call.moment());
    let level = call.read_level();
    let operation = match is_transaction {
        true => Operation::BatchPut,
        false => Operation::BatchGet,
    };
    // It must not wait for the turn that its transaction has.
    let of_exec = call
        .session
        .exec
        .as_ref()
        .and_then(|it| it.requests.working_memory.as_ref());
    let has_turn = of_exec.is_some_and(|it| it.has_turn());
    let is_joint = call.session.exec.is_none() && !command.has_one_key(call.args);
    let args = Arc::new(OwnedArgs::new(call.args));
    let copies = if is_transaction { 3 } else { 1 };
    let weight = copies * call.args.held() + key_count * ITEM_BYTES;
    job(operation, weight, async move |steps| {
        let working_memory = (!has_turn).then(|| JobMemory::new(steps));
        if is_transaction {
            let commit = async |moment, memory, steps: &mut Steps<'_>| {
                slot::run(
                    (command, args.get()),
                    (database, resp),
                    (table, moment),
                    memory,
                    steps,
                )
                .await
            };
            let (may_refer, memory) = (command.moves_item(), working_memory.as_ref());
            let mut reply = in_slot(
                &commit,
                Moment {
                    may_refer,
                    ..moment
                },
                memory,
                steps,
            )
            .await;
            let is_large = reply == Err(by_reference::is_large());
            if is_large || may_refer && reply.as_ref().is_err_and(Error::is_beyond_work_limit) {
                memory.iter().for_each(|it| it.shrink_to(0));
                reply = by_reference::run((command, args.get()), database, steps).await;
            }
            // A record may take an item that is flat, and too large with an index.
            if is_large && reply.as_ref().is_err_and(Error::is_too_large) {
                let copied = in_slot(&commit, moment, memory, steps).await;
                if !copied.as_ref().is_err_and(Error::is_too_large) {
                    reply = copied;
                }
            }
            return reply.map(|it| steps.pipeline.responses.bytes.extend_from_slice(&it));
        }
        let copied_bytes_max = moment.work_bytes_max();
        let mut cluster = OnCluster {
            check: Check::begin(steps),
            found_bytes: 0,
            memory: steps.memory(),
            working_bytes: 0,
            working_memory,
            steps,
            database,
            level,
            read_bytes: 0,
            read_bytes_max: copied_bytes_max,
        };
        let keys = Keys {
            args: &args,
            moment,
            resp,
            database: Some(database),
            copied_bytes_max,
            event: None,
            keyspace: &mut cluster,
        };
        let mut reply = procedure(keys).await;
        let OnCluster {
            check, found_bytes, ..
        } = { cluster };
        if is_joint
            && !check.has_passed()
            && joint_reads::fits(key_count, found_bytes, &steps.core.context())
            && let again = slot::read(
                (command, args.get()),
                (database, resp),
                (table, moment),
                level,
                steps,
            )
            && let Some(again) = Box::pin(again).await
        {
            reply = Ok(again);
        }
        let reply = reply?;
        let responses = &mut steps.pipeline.responses;
        match responses.has_room_for(reply.len()) {
            true => responses.bytes.extend_from_slice(&reply),
            false => over_budget(responses),
        }
        Ok(())
    })
}

/// A transaction cannot wait once it sees its keys. If it finds no working memory then, or another node computes
/// it, it is [tried](Moment::tried) under lower limits. If it exceeds them, it runs again with that memory.
async fn in_slot(
    commit: impl AsyncFn(Moment, Weak<JobMemory>, &mut Steps<'_>) -> Result<Vec<u8>, Error>,
    moment: Moment,
    memory: Option<&Arc<JobMemory>>,
    steps: &mut Steps<'_>,
) -> Result<Vec<u8>, Error> {
    let reply = commit(moment, memory.map_or_else(Weak::new, Arc::downgrade), steps).await;
    if reply.as_ref().is_err_and(Error::is_too_large)
        && moment.tried().value_bytes_max < moment.value_bytes_max
        && let Some(memory) = memory
        && let Some(bytes) = { memory.lacking.get().take() }
    {
        let bytes_max = working::estimate(moment.work_bytes_max(), 0);
        memory.cover(bytes.min(bytes_max), steps).await;
        return commit(moment, Weak::new(), steps).await;
    }
    reply
}

/// The keys of a job.
struct OnCluster<'a, 's> {
    steps: &'a mut Steps<'s>,
    database: Namespace,
    level: Consistency,
    check: Check,
    /// The size of all that it has read.
    found_bytes: usize,
    /// The size of the values that were read, which `memory` holds.
    read_bytes: usize,
    read_bytes_max: usize,
    memory: ConnectionBudget,
    /// What it takes to work on them.
    working_bytes: usize,
    /// `None` if its transaction has the node's turn, with which it may take any amount.
    working_memory: Option<Arc<JobMemory>>,
}

impl Keyspace for OnCluster<'_, '_> {
    fn read<'a>(&'a mut self, keys: Vec<&'a [u8]>, extent: Extent<'a>) -> Boxed<'a, Items> {
        Box::pin(async move {
            let request = match extent {
                Extent::Type | Extent::Stub => None,
                Extent::Members(names) => Some(query::members(names, self.read_bytes_max)),
                Extent::WholeAgain => Some(commands::again_up_to(self.read_bytes_max)),
                Extent::Whole => Some(commands::up_to(self.read_bytes_max)),
            };
            // A key that is named again is fetched only once.
            let (fanout, mut known) = (self.steps.fanout(), HashMap::new());
            let ask = |key| {
                *known.entry(key).or_insert_with(|| {
                    let key = keys::stored(&self.database, key).ok()?;
                    let action = match &request {
                        Some(request) => Action::Query(ValueIn::Bytes(request)),
                        None => Action::Get,
                    };
                    Some(fanout.ask(Command::new(&key, action, self.level)))
                })
            };
            let asked: Vec<_> = keys.iter().copied().map(ask).collect();
            self.check.run(self.steps).await;
            self.found_bytes += self.steps.pipeline.fanout.found_bytes();
            if self.steps.pipeline.fanout.found_bytes() >= COUNTED_BYTES_MIN {
                let needs = asked.iter().map(|&it| match self.steps.outcome(it) {
                    Outcome::Found(found) if !found.present().is_stub() => {
                        working_bytes(found.present())
                    }
                    _ => 0,
                });
                self.working_bytes += needs.sum::<usize>();
                if let Some(memory) = &self.working_memory {
                    memory.cover(self.working_bytes, self.steps).await;
                }
            }
            let bytes_max = self.read_bytes_max;
            let too_large = || {
                Error::new(format!(
                    "the keys hold more than {bytes_max} bytes in all; name fewer of them"
                ))
            };
            let item = |asked| {
                let outcome = self.steps.outcome(asked);
                if let Outcome::Found(found) | Outcome::Computed(found) = &outcome
                    && !found.present().is_stub()
                {
                    self.read_bytes += found.value.bytes().len();
                }
                match outcome {
                    _ if self.read_bytes > bytes_max => Err(too_large()),
                    Outcome::Computed(reply) => {
                        query::read_excerpt(reply).map(Some).ok_or_else(too_large)
                    }
                    _ => Item::read(outcome),
                }
            };
            let items = asked.into_iter().map(item).collect();
            self.memory.hold(self.read_bytes);
            items
        })
    }

    fn read_each<'a>(
        &'a mut self,
        keys: Vec<&'a [u8]>,
        visit: Visit<'a>,
    ) -> Boxed<'a, Result<(), Error>> {
        Box::pin(async move {
            let (mut left, mut at_once, mut largest) = (&keys[..], FIRST_READS, 1);
            while !left.is_empty() {
                let (next, rest) = left.split_at(at_once.min(left.len()));
                let items = self.read(next.to_vec(), Extent::Whole).await;
                self.working_bytes = 0;
                if std::mem::take(&mut self.read_bytes) > self.read_bytes_max && next.len() > 1 {
                    at_once = next.len() / 2;
                    continue;
                }
                for (key, item) in next.iter().zip(items?) {
                    let present = item.as_ref().map(Item::present);
                    largest = largest.max(present.map_or(0, |it| it.size()));
                    visit(key, present)?;
                }
                let room = self
                    .read_bytes_max
                    .min(self.steps.budget().budget().limit() / 4);
                (left, at_once) = (rest, (room / largest).max(1));
            }
            Ok(())
        })
    }
}
