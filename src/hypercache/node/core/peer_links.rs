//! The connections that a core keeps to other nodes.
//!
//! For each node and [`Lane`] there is one task, which takes the next frame from the coordinator,
//! sends it, and hands back the answer or the failure. It owns its connection; nothing else waits for
//! it. It ends when the node leaves. Other requests borrow a connection from [`PeerCalls`].

use std::cell::{Cell, RefCell};
use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::Core;
use super::linger::LinkLoad;
use crate::clock::NodeHash;
use crate::cluster::coordinator::{Coordinator, Lane, Travelling};
use crate::cluster::outbox::Leeway;
use crate::cluster::view::Node;
use crate::cluster::{NodeIx, View};
use crate::hash::{CoreCount, CoreId};
use crate::peers::address::PeerAddress;
use crate::peers::calls::PeerCalls;
use crate::peers::client::{Client, HEAD_BYTES, Request};
use crate::peers::{OPERATIONS_PATH, RECEIVER, SENDER};
use crate::runtime::{self, Alarm, Segment, Steering};
use crate::telemetry::work::Work;

/// A frame that a request waits for is held while each turn of the core brings requests, but for no turn that begins later than this.
const GATHER: Duration = Duration::from_micros(200);

/// With io_uring a task that has yielded runs before those with input, so one turn would always seem quiet.
const QUIET_TURNS: u32 = 2;

#[derive(Default)]
pub struct PeerLinks(RefCell<Vec<Option<[Rc<PeerLink>; 2]>>>);

struct PeerLink {
    address: RefCell<PeerAddress>,
    gone: Cell<bool>,
    /// Rings when there may be something to send.
    alarm: Alarm,
}

impl PeerLinks {
    /// Starts a task for each new node of the view, and ends those of nodes that left.
    pub fn follow(&self, core: &Rc<Core>, view: &View) {
        let mut links = self.0.borrow_mut();
        for (ix, node) in view.nodes().filter(|(ix, _)| *ix != view.me()) {
            if links.len() <= ix.index() {
                links.resize_with(ix.index() + 1, || None);
            }
            let states = links[ix.index()].get_or_insert_with(|| {
                Lane::ALL.map(|lane| {
                    let state = Rc::new(PeerLink {
                        address: RefCell::new(address_of(node)),
                        gone: Cell::new(false),
                        alarm: Alarm::default(),
                    });
                    let core = Rc::clone(core);
                    runtime::spawn(carry(core, (ix, node.hash), lane, Rc::clone(&state)));
                    state
                })
            });
            for state in states {
                state.address.replace(address_of(node));
            }
        }
        for (index, link) in links.iter_mut().enumerate() {
            if view.node(NodeIx(index as u16)).is_none()
                && let Some(states) = link.take()
            {
                for state in states {
                    state.gone.set(true);
                    state.alarm.ring();
                }
            }
        }
    }

    /// Has a task look for something to send.
    pub fn wake(&self, node: NodeIx, lane: Lane) {
        if let Some(Some(states)) = self.0.borrow().get(node.index()) {
            states[lane as usize].alarm.ring();
        }
    }

    /// Wakes the tasks that are due to try again.
    pub fn wake_due(&self, cluster: &Coordinator) {
        for (index, link) in self.0.borrow().iter().enumerate() {
            let Some(states) = link else { continue };
            for lane in Lane::ALL {
                if cluster.retry_is_due(NodeIx(index as u16), lane) {
                    states[lane as usize].alarm.ring();
                }
            }
        }
    }
}

pub fn address_of(node: &Node) -> PeerAddress {
    PeerAddress {
        advertised: Arc::clone(&node.peer_address),
        observed: node.peer_ip,
    }
}

/// Leads to the core of the other node that has the same number.
pub(super) fn steering(core: CoreId, cores: CoreCount) -> Steering {
    Steering {
        listener: core.index() as u16,
        listeners: cores.get() as u16,
    }
}

/// Lets a small frame take more operations, because it costs as much as several of them.
async fn gather(core: &Core, node: NodeIx, lane: Lane, alarm: &Alarm, load: &LinkLoad) {
    let leeway = || core.cluster.borrow().leeway(node, lane);
    if leeway() == Leeway::Linger && load.is_busy(runtime::boot_ms()) {
        let until_urgent = async {
            while leeway() == Leeway::Linger {
                alarm.rung().await;
            }
        };
        let has_lingered = core.node.lingering.hold(until_urgent).await;
        core.counters.peer_frames_lingered.add(has_lingered.into());
    }
    if leeway() != Leeway::WhileBusy {
        return;
    }
    let requests = || core.counters.requests.get() + core.counters.operations_for_others.get();
    let began = Instant::now();
    let mut quiet_turns = 0;
    while quiet_turns < QUIET_TURNS && leeway() == Leeway::WhileBusy && began.elapsed() < GATHER {
        let before = requests();
        runtime::yield_to_io().await;
        quiet_turns = if requests() == before {
            quiet_turns + 1
        } else {
            0
        };
    }
}

/// Carries the frames of one lane to one node.
async fn carry(core: Rc<Core>, (node, hash): (NodeIx, NodeHash), lane: Lane, state: Rc<PeerLink>) {
    let (own, cores) = (core.id.index() as u16, core.cores.get() as u16);
    let me = core.view().process();
    let target = format!("{OPERATIONS_PATH}{own}/{cores}?{RECEIVER}{hash}&{SENDER}{me}");
    let dialing = match lane {
        Lane::Data => core.dialing.clone(),
        Lane::Bulk => core.bulk_dialing.clone(),
    };
    let address = state.address.borrow().clone();
    let mut client = Client::new(dialing, address, Some(steering(core.id, core.cores)));
    let mut load = LinkLoad::default();
    loop {
        gather(&core, node, lane, &state.alarm, &load).await;
        if state.gone.get() {
            return;
        }
        let next = core
            .cluster
            .borrow_mut()
            .poll(node, lane)
            .map(|(sequence, frame)| {
                load.note_sent(frame.len(), runtime::boot_ms());
                let calling = core.begin_call(node, lane, frame);
                let within = calling.as_ref().map(|calling| &calling.begun.context);
                let mut head = Vec::with_capacity(HEAD_BYTES + frame.parts().0.len());
                client.put_head(&mut head, within, "POST", &target, frame.encoded_len());
                (sequence, request_of(head, frame), calling)
            });
        let Some((sequence, request, calling)) = next else {
            state.alarm.rung().await;
            continue;
        };
        client.set_address(&state.address.borrow());
        let answered = client.exchange(request).await;
        if let Some(calling) = calling {
            core.end_call(calling, answered.is_err());
        }
        let piece = match lane {
            Lane::Data => core.meter.begin_lightly(Work::PeerAnswers),
            Lane::Bulk => core.meter.begin(Work::PeerAnswers),
        };
        let now = core.now();
        match answered {
            Ok(answer) => {
                let mut cluster = core.cluster.borrow_mut();
                match client.has_repeated() {
                    true => cluster.answered_again(node, lane, sequence, &answer, now),
                    false => cluster.answered(node, lane, sequence, &answer, now),
                }
            }
            Err(error) => {
                tracing::debug!(
                    core = own,
                    address = %client.address(),
                    %error,
                    "a request to a peer failed"
                );
                core.cluster.borrow_mut().failed(node, lane, sequence, now);
            }
        }
        core.after_cluster();
        core.meter.end(piece);
    }
}

/// Appends a frame to its head, without copying its large values.
fn request_of(mut pending: Vec<u8>, frame: &Travelling) -> Request {
    let (bytes, values) = frame.parts();
    let mut parts = Vec::new();
    let mut taken = 0;
    for value in values {
        pending.extend_from_slice(&bytes[taken..value.offset]);
        taken = value.offset;
        parts.push(Segment::Owned(std::mem::take(&mut pending)));
        parts.push(Segment::Shared(Arc::clone(&value.bytes)));
    }
    pending.extend_from_slice(&bytes[taken..]);
    if parts.is_empty() {
        return Request::Whole(pending);
    }
    parts.push(Segment::Owned(pending));
    Request::Parts(parts)
}

impl Core {
    /// Posts `body` to `path`, and returns the body of the answer. The node may get it twice.
    pub(super) async fn post(
        &self,
        calls: &PeerCalls,
        node: NodeIx,
        path: &str,
        body: &[u8],
    ) -> io::Result<Vec<u8>> {
        // An idle core would not time the request out.
        self.note_activity();
        let view = self.view();
        let peer = view.node(node).ok_or(io::ErrorKind::NotFound)?;
        let target = format!("{path}?{RECEIVER}{}&{SENDER}{}", peer.hash, view.process());
        let mut call = calls.begin(&address_of(peer));
        // Held for the whole call, it could be left to this core to free.
        drop(view);
        let answer = call.send("POST", &target, body).await;
        call.end();
        answer
    }
}
