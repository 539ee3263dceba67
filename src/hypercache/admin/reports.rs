//! `/cluster/status`, `/cluster/stats`, `/cluster/debug` and `/cluster/history`: a report of every member, which this
//! node collects over the peer port.
//!
//! A member has at most one request in flight for each topic, however many people watch. A response
//! waits only [`WAIT_MAX`] for it. The request then goes on, and a later response carries its result,
//! so a slow member shows with a delay and holds nobody up. `/cluster/status` is not polled, so it asks
//! anew each time.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use serde::Serialize;
use serde_json::{Value, json};

use crate::cluster::View;
use crate::cluster::membership::State;
use crate::cluster::view::Node;
use crate::commands::Consistency;
use crate::hash::PartitionId;
use crate::node::control::Control;
use crate::node::figures::Topic;
use crate::runtime::{self, oneshot};
use crate::settings::Settings;

/// How long after a member was asked a response still waits for it.
const WAIT_MAX: Duration = Duration::from_secs(1);

/// A member is not asked again so soon.
const INTERVAL_MIN: Duration = Duration::from_millis(500);

/// An older report is not shown.
const AGE_MAX: Duration = Duration::from_secs(15);

/// Whether a member's entry has a report, and why not.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
enum Reporting {
    Current,
    /// It has not answered the latest request, and the report is an earlier one.
    Late,
    /// It has not answered for a while.
    Silent,
    Dead,
}

/// The requests to one member on one topic.
#[derive(Default)]
struct Source {
    asked_at: Cell<Option<Instant>>,
    /// `Some` while a request is in flight. Dropping the senders wakes those who wait for it.
    waiting: RefCell<Option<Vec<oneshot::Sender<()>>>>,
    /// The latest report, and when it came.
    report: RefCell<Option<(Instant, Value)>>,
}

/// A member's id, and a topic.
type SourceKey = (Arc<str>, Topic);

#[derive(Default)]
pub struct Collector {
    sources: RefCell<HashMap<SourceKey, Rc<Source>>>,
}

impl Collector {
    pub async fn collect(&self, control: &Rc<Control>, settings: &Settings, topic: Topic) -> Value {
        let own_id = &*settings.node_id;
        let view = control.view();
        let members = view.members();
        let is_member = |id: &Arc<str>| members.iter().any(|node| node.id == *id);
        (self.sources.borrow_mut()).retain(|(id, _), _| is_member(id));
        let sources = members.iter().map(|&node| {
            let is_own = *node.id == *own_id;
            if !is_own && node.state == State::Dead {
                return Err(Reporting::Dead);
            }
            let mut sources = self.sources.borrow_mut();
            let source = sources.entry((Arc::clone(&node.id), topic)).or_default();
            let asked_at = source.refresh(control, node, is_own, topic);
            Ok((Rc::clone(source), asked_at))
        });
        // All are asked before any is waited for.
        let sources = Vec::from_iter(sources);
        for (source, asked_at) in sources.iter().flatten() {
            source.answered(*asked_at).await;
        }
        let members = members.iter().zip(&sources).map(|(node, source)| {
            let (reporting, report) = match source {
                Ok((source, asked_at)) => source.latest(*asked_at),
                Err(reason) => (*reason, Value::Null),
            };
            let mut member = json!({
                "id": &*node.id,
                "zone": node.zone.name(),
                "address": &*node.peer_address,
                "state": node.state.name(),
                "incarnation": node.incarnation,
                "draining": node.draining,
                "reporting": reporting,
            });
            member["report"] = report;
            member
        });
        let awaited = control.awaited();
        let mut cluster = json!({
            "node": own_id,
            "replication": view.replication(),
            "partners": view.partners().name(),
            "members_min": settings.members_min(),
            "absent_seeds": Vec::from_iter(settings.seed_ids().filter(|id| !is_member(id)).map(|id| &**id)),
            "joining": !view.joined(),
            "fenced": view.fenced(),
            "majority_lost": view.majority_lost(),
            "full_grace_seconds": settings.full_grace.as_secs(),
            "awaited": Vec::from_iter(awaited.members.iter().map(|id| &**id)),
            "awaited_seconds_left": awaited.left_ms.div_ceil(1000),
            "misplaced": Vec::from_iter(awaited.misplaced.iter().map(|id| &**id)),
            "critical_zone": control.critical_zone().map(|it| it.zone).unwrap_or_default().name(),
            "missing_founders": Vec::from_iter(control.missing_founders().iter().map(|id| &**id)),
            "rebalancing": view.is_rebalancing(),
            "partitions_without_quorum": partitions_without_quorum(&view),
        });
        cluster["members"] = members.collect();
        cluster
    }
}

impl Source {
    /// Asks for a report, unless a request is in flight or has only just been made. Returns when
    /// the request was made.
    fn refresh(
        self: &Rc<Self>,
        control: &Rc<Control>,
        node: &Node,
        is_own: bool,
        topic: Topic,
    ) -> Instant {
        let is_recent = |at: Instant| topic != Topic::Figures && at.elapsed() < INTERVAL_MIN;
        if let Some(at) = self.asked_at.get()
            && (self.waiting.borrow().is_some() || is_recent(at))
        {
            return at;
        }
        let now = Instant::now();
        self.asked_at.set(Some(now));
        self.waiting.replace(Some(Vec::new()));
        let (source, control, node) = (Rc::clone(self), Rc::clone(control), node.clone());
        runtime::spawn(async move {
            let report = match is_own {
                true => control.report(topic).await,
                false => control.ask_peer(&node, topic).await,
            };
            if let Some(report) = report {
                source.report.replace(Some((Instant::now(), report)));
            }
            source.waiting.take();
        });
        now
    }

    /// Waits for the request of `asked_at`, unless it is overdue.
    async fn answered(&self, asked_at: Instant) {
        let left = WAIT_MAX.saturating_sub(asked_at.elapsed());
        // Another response may have asked again while this one waited for other members.
        let is_awaited = self.asked_at.get() == Some(asked_at) && !left.is_zero();
        let (sender, done) = oneshot::channel();
        match &mut *self.waiting.borrow_mut() {
            Some(waiting) if is_awaited => waiting.push(sender),
            _ => return,
        }
        runtime::timeout(left, done).await;
    }

    fn latest(&self, asked_at: Instant) -> (Reporting, Value) {
        match &*self.report.borrow() {
            Some((at, report)) if *at >= asked_at => (Reporting::Current, report.clone()),
            Some((at, report)) if at.elapsed() < AGE_MAX => (Reporting::Late, report.clone()),
            _ => (Reporting::Silent, Value::Null),
        }
    }
}

fn partitions_without_quorum(view: &View) -> usize {
    let partitions = PartitionId::all();
    partitions.filter(|&one| !has_quorum(view, one)).count()
}

fn has_quorum(view: &View, partition: PartitionId) -> bool {
    let owners = view.owners(partition);
    let nodes = owners.iter().filter_map(|&owner| view.node(owner));
    nodes.filter(|node| node.state != State::Dead).count()
        >= Consistency::Quorum.needed(owners.len())
}
