//! After EXEC, takes the steps that the connection's transaction asks for.

use std::ops::Range;
use std::sync::Arc;

use super::request::{Request, authorize, refuse, run, traced};
use crate::budget::ConnectionBudget;
use crate::hash::KeyHash;
use crate::redis::execution::transaction::{Client, Turn};
use crate::redis::execution::{Command, Session, script};
use crate::redis::reply::Error;
use crate::redis::{Job, RedisFormat, table};
use crate::requests::Handled;
use crate::server::Pipeline;
use crate::server::connection::Next;
use crate::service::KeyService;

/// Takes the next step of the transaction that is running. It consumes no input.
#[inline(never)]
pub(super) fn go_on_with_exec<S: KeyService<Format = RedisFormat, Job = Job>>(
    service: &S,
    state: &S::State,
    session: &mut Session,
    budget: &ConnectionBudget,
    pipeline: &mut Pipeline<RedisFormat>,
) -> Handled<Job> {
    if let Some(handled) = exec_on_one_key(service, state, session, budget, pipeline) {
        return handled;
    }
    let is_tracked = session.is_tracked();
    let Some(exec) = &mut session.exec else {
        return Handled::Done(0);
    };
    let count = |command, pipeline: &mut _| count_grouped(service, state, command, pipeline);
    let may_share = pipeline.is_waiting() && !pipeline.is_solo && !is_tracked;
    let (schedule, responses) = pipeline.schedule_and_responses();
    let client = Client {
        resp: session.resp,
        is_tracked,
        may_share,
        has_older_peer: service.has_older_peer(),
        schedule,
        last_waiting: &mut session.last_waiting,
    };
    match exec.turn(client, responses) {
        Turn::Group(segment) => match group(service, state, segment, session, budget) {
            Ok(None) => {
                if let Some(exec) = &mut session.exec {
                    exec.overlap(budget.core());
                }
            }
            Ok(Some(next)) => return Handled::Not(next),
            Err(error) => {
                session.exec = None;
                session.refuse(&error, pipeline);
            }
        },
        Turn::Request(index) => {
            let requests = Arc::clone(&exec.requests);
            let (command, args) = requests.get(index);
            let request = Request {
                command,
                args,
                length: 0,
            };
            let handled = run(service, state, request, session, budget, pipeline);
            if !matches!(handled, Ok(Handled::Not(_)))
                && let Some(exec) = &mut session.exec
            {
                exec.advance();
            }
            match handled {
                Ok(handled) => return handled,
                Err(error) => refuse(service, state, args, &error, session, pipeline),
            }
        }
        Turn::Run(commit) => {
            service.begin_span(pipeline, || traced(session, "batch"));
            return Handled::Job(0, commit.job(is_tracked));
        }
        Turn::Job(mut job, requests) => {
            if requests.clone().any(|index| exec.searches_script(index)) {
                job = job.holding(session.scripts.begin_search());
            }
            requests.for_each(|index| count(exec.requests.get(index).0, pipeline));
            session.exec.take_if(|exec| exec.is_done());
            service.begin_span(pipeline, || traced(session, "batch"));
            return Handled::Job(0, job);
        }
        Turn::Replied(messages) => {
            count(exec.answered(), pipeline);
            if let Some(messages) = messages {
                return Handled::Job(0, script::publish_job(messages, None));
            }
        }
        Turn::Done => session.exec = None,
    }
    Handled::Done(0)
}

/// Counts a request that runs in a group.
fn count_grouped<S: KeyService>(
    service: &S,
    state: &S::State,
    command: &Command,
    pipeline: &mut Pipeline<S::Format>,
) {
    if let Some(core) = service.counters().get(service.core_index()) {
        core.protocols.commands[table::position(command)]
            .calls
            .add(1);
    }
    service.with_cluster(state, pipeline, |_, _, _| ());
}

/// Starts the whole transaction, if it uses one key and all its requests are still authorized.
fn exec_on_one_key<S: KeyService<Format = RedisFormat, Job = Job>>(
    service: &S,
    state: &S::State,
    session: &mut Session,
    budget: &ConnectionBudget,
    pipeline: &mut Pipeline<RedisFormat>,
) -> Option<Handled<Job>> {
    let exec = session.exec.as_ref().filter(|_| !pipeline.is_deep())?;
    let follow_writes = |key: &[u8]| {
        !session.is_tracked()
            && !pipeline.is_solo
            && pipeline.schedule().is_busy_writing(KeyHash::of(key))
    };
    let whole = exec.as_one_key(&session.database, session.resp, budget, follow_writes)?;
    for request in exec.requests.iter() {
        if let Some(next) = authorize(service, state, request, &session.database, session).ok()? {
            return Some(Handled::Not(next));
        }
    }
    for (command, _) in exec.requests.iter() {
        count_grouped(service, state, command, pipeline);
    }
    session.exec = None;
    service.begin_span(pipeline, || traced(session, "batch"));
    let job = whole.begin(budget.core(), pipeline);
    Some(job.map_or(Handled::Done(0), |job| Handled::Job(0, job)))
}

/// Groups a segment of the transaction. Grouped requests are authorized now, because they run
/// before their turn; the policy may have changed since they were queued.
fn group<S: KeyService<Format = RedisFormat, Job = Job>>(
    service: &S,
    state: &S::State,
    segment: Range<usize>,
    session: &mut Session,
    budget: &ConnectionBudget,
) -> Result<Option<Next<Job>>, Error> {
    let Some(exec) = &session.exec else {
        return Ok(None);
    };
    let mut grouped = Vec::new();
    for index in exec.to_group(segment.clone()) {
        let (request, database) = (exec.requests.get(index), exec.requests.database(index));
        match authorize(service, state, request, database, session) {
            Ok(None) => grouped.push(index),
            Ok(next) => return Ok(next),
            Err(error) if exec.is_watching() => return Err(error.into()),
            // It is refused again in its turn.
            Err(_) => {}
        }
    }
    if let Some(exec) = &mut session.exec {
        exec.group(segment, &grouped, session.resp, budget)?;
    }
    Ok(None)
}
