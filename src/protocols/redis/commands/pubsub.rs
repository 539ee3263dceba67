//! Publishing, subscribing, and questions about subscriptions.

use std::sync::Arc;

use super::cluster::StandbyGuess;
use super::key_events;
use super::sentinel::find_primary;
use crate::cluster::key_events::Choice;
use crate::cluster::pubsub::{Messages, Question, Selection, Topic};
use crate::commands::schedule::Footprint;
use crate::redis::cluster::Library;
use crate::redis::execution::{Call, Called, Job, Session, job};
use crate::redis::messaging::channels;
use crate::redis::messaging::push_confirmation;
use crate::redis::reply::{Error, push_array, push_bulk, push_integer};
use crate::telemetry::latency::Operation;
use crate::telemetry::refusals::Refusal;

/// What a confirmation takes besides its name.
const CONFIRMATION_BYTES: usize = 32;

/// PUBLISH and SPUBLISH
pub fn publish(call: Call<'_, '_>) -> Called {
    if (call.session).refuses_while_loading(call.context, call.pipeline) {
        return Ok(None);
    }
    let mut messages = Messages::default();
    messages.push(channels::message(call.command.name, call.args)?);
    Ok(Some(publish_all(messages, call.session)))
}

/// Consecutive PUBLISH requests of one connection. They wait for its earlier requests, but follow its
/// earlier messages without waiting for other nodes to have them.
pub fn publish_all(messages: Messages, session: &mut Session) -> Job {
    let ticket = Some(session.messages.take_ticket());
    // The messages, and a copy on their way to another node.
    let weight = 2 * messages.held();
    Job::new(Operation::Put, weight, async |steps| {
        for count in steps.core.publish(Arc::new(messages), ticket).await.0 {
            push_integer(&mut steps.pipeline.responses.bytes, count.into());
        }
    })
    .naming(Some(Footprint::Message))
}

/// What a command subscribes to, or unsubscribes from.
fn topic_of(call: &Call<'_, '_>) -> Result<Topic, Error> {
    let name = call.command.name;
    if call.session.exec.is_some() {
        // One reply for each name would not fit the transaction's array.
        return Err(Error::new(format!(
            "'{name}' is not allowed in a transaction"
        )));
    }
    Ok(match name {
        "psubscribe" | "punsubscribe" => Topic::Pattern,
        "ssubscribe" | "sunsubscribe" => Topic::ShardChannel,
        _ => Topic::Channel,
    })
}

/// SUBSCRIBE, PSUBSCRIBE and SSUBSCRIBE
pub fn subscribe(mut call: Call<'_, '_>) -> Called {
    let (topic, args) = (topic_of(&call)?, call.args);
    if (call.session).refuses_while_loading(call.context, call.pipeline) {
        return Ok(None);
    }
    args.from(1)
        .try_for_each(|it| channels::check(it).map(drop))?;
    if let (Topic::ShardChannel, Some(routing)) = (topic, &call.session.routing) {
        let library = Library::of(&call.session.profile.labels.borrow());
        routing.admit_subscription(args.get(1), library)?;
    }
    (call.budget).admit(args.size() + args.len() * CONFIRMATION_BYTES)?;
    let (caller, budget, cores) = (call.context.caller, call.budget, call.counters);
    call.messaging()
        .admit(topic, args.from(1), caller, budget, cores)?;
    let any_name = |is: fn(Topic, &[u8]) -> bool| args.from(1).any(|name| is(topic, name));
    if any_name(channels::is_filtered) {
        call.set_audience();
    }
    let start = call.pipeline.responses.bytes.len();
    let (command, resp, uptime) = (call.command.name, call.session.resp, (call.uptime)());
    for name in args.from(1) {
        let messaging = call.messaging();
        messaging.subscribe(topic, name, resp, uptime);
        let count = messaging.count(topic);
        let out = &mut call.pipeline.responses.bytes;
        push_confirmation(out, command, Some(name), count, resp);
    }
    if call.messaging().switch_head().is_some() {
        // The primary may have changed since the client asked for it.
        call.messaging().pushes.notify();
        if call.session.primary.is_none() {
            call.session.primary = find_primary(&call, None).map(Box::new);
        }
    }
    if !any_name(channels::may_carry_events) {
        return Ok(None);
    }
    // Nodes announce only what they know to have a subscriber, so the confirmations wait for them.
    let confirmations = call.pipeline.responses.bytes.split_off(start);
    let (broker, is_meant) = (
        call.messaging().broker(),
        any_name(channels::is_for_keyspace_events),
    );
    let guess = StandbyGuess::of(&call).zip(call.messaging().audience());
    job(Operation::List, 0, async move |steps| {
        if let Some((guess, audience)) = guess
            && let Some(standby) = guess.confirm(steps).await
        {
            audience.standby.get_or_init(|| standby);
        }
        let (choice, has_read) = match broker.has_read_choice.get() {
            true => (steps.core.listen(Choice::default()).await, true),
            false => key_events::refresh(steps).await,
        };
        broker.has_read_choice.set(has_read);
        if is_meant && key_events::in_force(choice, steps).events() == 0 {
            // It succeeds, as in a Redis that has them turned off.
            Refusal::KeyspaceEvents.report(steps.pipeline.responses.events.running);
        }
        (steps.pipeline.responses.bytes).extend_from_slice(&confirmations);
        Ok(())
    })
}

/// UNSUBSCRIBE, PUNSUBSCRIBE and SUNSUBSCRIBE
pub fn unsubscribe(mut call: Call<'_, '_>) -> Called {
    let (topic, args) = (topic_of(&call)?, call.args);
    let (command, resp) = (call.command.name, call.session.resp);
    let all = match args.len() {
        1 => call.messaging().names(topic),
        _ => Vec::new(),
    };
    if args.len() == 1 && all.is_empty() {
        let count = call.messaging().count(topic);
        let out = &mut call.pipeline.responses.bytes;
        push_confirmation(out, command, None, count, resp);
    }
    for name in args.from(1).chain(all.iter().map(|name| &**name)) {
        let messaging = call.messaging();
        messaging.unsubscribe(topic, name);
        let count = messaging.count(topic);
        let out = &mut call.pipeline.responses.bytes;
        push_confirmation(out, command, Some(name), count, resp);
    }
    Ok(None)
}

/// PUBSUB
pub fn pubsub(call: Call<'_, '_>) -> Called {
    let subcommand = call.args.get(1).to_ascii_uppercase();
    let names = call
        .args
        .from(2)
        .map(|it| Ok(channels::check(it)?.to_vec()));
    let mut names = names.collect::<Result<Vec<_>, Error>>()?;
    call.check_keys(names.len())?;
    let (topic, subcommand) = match subcommand.strip_prefix(b"SHARD") {
        Some(rest) => (Topic::ShardChannel, rest),
        None => (Topic::Channel, &subcommand[..]),
    };
    let all = || Selection::Matching(b"*".to_vec());
    let (topic, selection) = match (subcommand, names.len()) {
        (b"CHANNELS", 0 | 1) => (topic, names.pop().map_or_else(all, Selection::Matching)),
        (b"NUMSUB", _) => (topic, Selection::Named(names)),
        (b"NUMPAT", 0) if topic == Topic::Channel => (Topic::Pattern, all()),
        _ => {
            return Err(Error::new(
                "PUBSUB supports CHANNELS [pattern], NUMSUB [channel ...], NUMPAT, SHARDCHANNELS [pattern] and SHARDNUMSUB [channel ...]",
            ));
        }
    };
    let (routing, view) = (call.session.routing.as_ref(), call.context.view);
    let library = Library::of(&call.session.profile.labels.borrow());
    let reports = |name| routing.is_none_or(|it| it.reports_subscribers((topic, name), library));
    let counts_patterns = topic == Topic::Pattern && reports(b"");
    let is_counted = Vec::from_iter(call.args.from(2).map(reports));
    // Clients add up the counts of the shards, but merge their lists.
    let scope = routing
        .filter(|_| matches!(selection, Selection::Named(_)))
        .map(|it| it.census_scope(topic, library, view))
        .unwrap_or_default();
    let question = Arc::new(Question { topic, selection });
    job(Operation::List, 0, async move |steps| {
        let census = steps.core.census(Arc::clone(&question), scope).await.0;
        let out = &mut steps.pipeline.responses.bytes;
        match &question.selection {
            _ if topic == Topic::Pattern => push_integer(
                out,
                if counts_patterns {
                    census.len() as i64
                } else {
                    0
                },
            ),
            Selection::Matching(_) => {
                push_array(out, census.len());
                census.keys().for_each(|name| push_bulk(out, name));
            }
            Selection::Named(names) => {
                push_array(out, 2 * names.len());
                for (name, is_counted) in names.iter().zip(is_counted) {
                    push_bulk(out, name);
                    push_integer(
                        out,
                        census
                            .get(name)
                            .filter(|_| is_counted)
                            .map_or(0, |&count| count.into()),
                    );
                }
            }
        }
        Ok(())
    })
}
