//! Reads that compute their reply from the value and the request, such as HGET and ZRANGE.
//!
//! They take the path of a GET, and allocate nothing. One that has to wait for another core copies its request into its
//! batch. That goes to the key's core or node, and a large value stays there:
//!
//! ```text
//! request   whether RESP3 u8, seed u64, value limit u64; the arguments
//! ```
//!
//! An empty request asks for nothing of the value, and has an empty reply. [`up_to`] and [`members`] make
//! another kind.
//!
//! A query stores nothing, so it is hedged like any read.

use std::cell::OnceCell;
use std::sync::Arc;

use super::delegation::{put_args, unreadable};
use super::effect::Query;
use super::long_reply::ReplyEnd;
use super::procedure::{Item, excerpt};
use super::{Call, Called, Effect, Lookup, Table};
use crate::Read;
use crate::budget::working::WorkingGrant;
use crate::bytes::{Reader, put_part};
use crate::collections::Rope;
use crate::commands::change::Present;
use crate::commands::{Action, Command, Found, Outcome, UP_TO, up_to};
use crate::redis::parser::Args;
use crate::redis::render::{RedisFormat, Reply, computed, over_budget};
use crate::redis::reply::{Error, Resp};
use crate::redis::time::Moment;
use crate::server::pipeline::{Format, Replier};
use crate::server::{Context, Responses};
use crate::store::ValueView;

const START_BYTES: usize = 16 << 10;

thread_local! {
    /// For all requests of this core that have no working memory.
    static WAITING: OnceCell<Arc<Waiting>> = const { OnceCell::new() };
}

/// Reads the key, and replies with what `query` makes of it.
#[inline]
pub fn run(call: Call<'_, '_>, query: Query) -> Called {
    let (args, resp) = (call.args, call.session.resp);
    call.session.queries += 1;
    // Both counts tell apart the requests of one millisecond.
    let reads = call.cluster.local().shard().stats().hits;
    let question = Question {
        query,
        moment: call.moment(),
        resp,
        seed: call.context.now.0 ^ reads << 20 ^ call.session.queries << 40,
    };
    let Ok(key) = call.session.stored(args.get(1)) else {
        question.answer(b"", args, Outcome::Missing, &mut call.pipeline.responses);
        return Ok(None);
    };
    let reply = Reply::Value;
    crate::read(
        &Command::new(&key, Action::Get, call.read_level()),
        RedisFormat { reply, resp },
        call.cluster,
        call.pipeline,
        call.context,
        Read {
            answer: |outcome: Outcome<ValueView<'_>>, responses: &mut Responses| {
                question.answer(&key, args, outcome, responses);
            },
            request: |out: &mut Vec<u8>| encode(args, resp, question.seed, call.context, out),
            replier: || {
                let (table, grant) = (call.table, call.session.admission.grant.take());
                let new = |_working_memory| {
                    Arc::new(Waiting {
                        table,
                        _working_memory,
                    })
                };
                Some(match grant {
                    None => WAITING.with(|it| Arc::clone(it.get_or_init(|| new(None)))),
                    grant => new(grant),
                } as _)
            },
        },
    );
    Ok(None)
}

/// Reads the key for a reply other than its whole value, such as its length or its TTL.
#[inline(never)]
pub fn describe(call: Call<'_, '_>, reply: Reply) -> Called {
    let key = match call.session.stored(call.command.key(call.args)) {
        Ok(key) => key,
        Err(error) => return call.miss(error),
    };
    let (args, resp, context) = (call.args, call.session.resp, call.context);
    let format = RedisFormat { reply, resp };
    crate::read(
        &Command::new(&key, Action::Get, call.read_level()),
        format,
        call.cluster,
        call.pipeline,
        context,
        Read {
            answer: |outcome: Outcome<ValueView<'_>>, responses: &mut Responses| {
                format.write(&key, outcome, responses, context);
            },
            request: |out: &mut Vec<u8>| {
                if reply.needs_value() {
                    encode(args, resp, 0, context, out);
                }
            },
            replier: || None,
        },
    );
    Ok(None)
}

/// Appends the request for an owner.
fn encode(args: Args<'_>, resp: Resp, seed: u64, context: &Context<'_>, out: &mut Vec<u8>) {
    out.push(u8::from(resp == Resp::V3));
    out.extend(seed.to_le_bytes());
    let limit = match args.get(0) {
        // An owner takes the value limit for the size of a page.
        [_, name @ ..] if name.eq_ignore_ascii_case(b"scan") => {
            Moment::of(context).page_bytes_max()
        }
        _ => context.settings.value_limit.0,
    };
    out.extend(limit.to_le_bytes());
    put_args(out, args);
}

struct Request<'a> {
    args: Args<'a>,
    resp: Resp,
    seed: u64,
    limit: u64,
}

/// The inverse of [`encode`].
#[inline]
fn decode<T>(request: &[u8], borrow: impl FnOnce(Request<'_>) -> T) -> Option<T> {
    let mut reader = Reader(request);
    let resp = *[Resp::V2, Resp::V3].get(usize::from(reader.u8().ok()?))?;
    let (seed, limit) = (reader.u64().ok()?, reader.u64().ok()?);
    Args::of_parts(reader.0, |args| {
        borrow(Request {
            args,
            resp,
            seed,
            limit,
        })
    })
}

/// The request for an [`excerpt`] of a rope. The reply is its value, and then the number that it omits, u32.
pub fn members(names: &[&[u8]], bytes_max: usize) -> Vec<u8> {
    let mut request = up_to(bytes_max);
    request.extend((names.len() as u32).to_le_bytes());
    names.iter().for_each(|name| put_part(&mut request, name));
    request
}

/// Decodes the reply to [`members`]. `None` if it is the start of a rope that is too large.
pub fn read_excerpt(reply: Found<ValueView<'_>>) -> Option<Item> {
    let present = Some(reply.present()).filter(|it| !it.is_stub())?;
    let (value, omitted) = present.value.split_last_chunk()?;
    Some(Item::partial(
        present,
        value,
        u32::from_le_bytes(*omitted) as usize,
    ))
}

/// Answers [`up_to`] and [`members`].
fn part_of_rope(item: Present<'_>, mut request: Reader<'_>) -> Option<Vec<u8>> {
    let (rope, bytes_max) = (item.rope?, request.u64().ok()?);
    if let Some(Some((mut reply, omitted))) =
        Args::of_parts(request.0, |it| excerpt(rope, it.from(0)))
    {
        reply.extend((omitted as u32).to_le_bytes());
        return Some(reply);
    }
    (rope.size() as u64 > bytes_max).then(|| [rope.stub(), &rope.piece(0, START_BYTES).0].concat())
}

/// Computes the reply to another node's request.
pub fn answer_peer(
    table: &Table,
    request: &[u8],
    key: &[u8],
    item: Present<'_>,
    snapshot: Option<&mut Option<Rope>>,
) -> Option<Vec<u8>> {
    match request {
        [] => Some(Vec::new()),
        [UP_TO, rest @ ..] => part_of_rope(item, Reader(rest)),
        _ => decode(request, |it| compute(table, it, key, item, snapshot))?,
    }
}

fn compute(
    table: &Table,
    Request {
        args,
        resp,
        seed,
        limit,
    }: Request<'_>,
    key: &[u8],
    item: Present<'_>,
    snapshot: Option<&mut Option<Rope>>,
) -> Option<Vec<u8>> {
    let (moment, mut reply) = (Moment::timeless(limit), Vec::new());
    let command = (table.find)(args.get(0)).ok()?;
    (command.works_on_parts || !item.attributes.is_string_patch()).then_some(())?;
    match command.part(args, &moment).ok()? {
        Effect::Queried(query) => {
            let end = ReplyEnd::default();
            let lookup = Lookup {
                args,
                present: Some(item),

                moment,
                resp,
                seed,
                reply_end: snapshot.is_some().then_some(&end),
            };
            if let Err(error) = query(&lookup, &mut reply) {
                reply.clear();
                error.write_with_code(&mut reply);
            }
            if let Some((snapshot, long)) = snapshot.zip(end.long.take()) {
                *snapshot = Some(long.elements);
            }
        }
        Effect::Action(Action::Get, returns) => {
            let format = RedisFormat {
                reply: returns,
                resp,
            };
            format.push_read(key, Some(item), &moment, &mut reply);
        }
        _ => return None,
    }
    Some(reply)
}

#[derive(Clone, Copy, Debug)]
struct Question {
    query: Query,
    moment: Moment,
    resp: Resp,
    seed: u64,
}

impl Question {
    #[inline]
    fn answer(
        &self,
        key: &[u8],
        args: Args<'_>,
        outcome: Outcome<ValueView<'_>>,
        responses: &mut Responses,
    ) {
        let mut end = ReplyEnd::default();
        let present = match outcome {
            Outcome::Found(found) => Some(found.present()),
            Outcome::Missing => None,
            Outcome::Computed(found) if found.value.rope().is_some() => {
                end.selected = found.value.rope();
                Some(found.present())
            }
            Outcome::Computed(found) => return computed(responses, found.value.bytes()),
            Outcome::OverBudget => return over_budget(responses),
            failed => {
                let error = Error::of(&failed, false);
                return error.iter().for_each(|error| error.answer(responses));
            }
        };
        let lookup = Lookup {
            args,
            present,

            moment: self.moment,
            resp: self.resp,
            seed: self.seed,
            reply_end: Some(&end),
        };
        let start = responses.bytes.len();
        let result = (self.query)(&lookup, &mut responses.bytes);
        let long = end.long.take();
        let bytes = long.as_ref().map_or(0, |it| it.elements.size());
        // The key's core has paid for what it has selected.
        if result.is_ok() && (end.selected.is_some() || responses.has_room_for(bytes)) {
            return long
                .into_iter()
                .for_each(|it| responses.push_pieces(key, it));
        }
        responses.bytes.truncate(start);
        match result {
            Ok(()) => over_budget(responses),
            Err(error) => error.answer(responses),
        }
    }
}

/// Answers requests whose keys another core or node has read.
#[derive(Debug)]
struct Waiting {
    table: &'static Table,
    _working_memory: Option<Arc<WorkingGrant>>,
}

impl Replier for Waiting {
    fn reply(
        &self,
        key: &[u8],
        query: &[u8],
        outcome: Outcome<ValueView<'_>>,
        responses: &mut Responses,
        context: &Context<'_>,
    ) {
        let moment = Moment::of(context);
        let answer = |Request {
                          args, resp, seed, ..
                      }: Request<'_>| {
            let command = (self.table.find)(args.get(0)).ok()?;
            let Ok(Effect::Queried(query)) = command.part(args, &moment) else {
                return None;
            };
            let question = Question {
                query,
                moment,
                resp,
                seed,
            };
            question.answer(key, args, outcome, responses);
            Some(())
        };
        if decode(query, answer).flatten().is_none() {
            unreadable().answer(responses);
        }
    }
}
