//! A draining node closes each Redis and memcached connection in a pause.
//!
//! These protocols cannot announce a close, so many clients fail their next request. Just after a reply, that
//! would be the one that releases a lock or gives a counter its TTL. The longer a pause, the more likely it lies
//! between two such tasks. So the node looks for long pauses first, and then for ever shorter ones. A client that
//! never pauses is closed after a reply.
//!
//! Each client is sent away once. One that comes back has nowhere else to go, and may stay until the node stops.
//!
//! What looks like a pause may be a client that is too busy to read. So a close only ends the node's side, and
//! [lingers](crate::runtime::Deadlines::linger). But a client that may not [read replies](Profile::reads_replies) would
//! write on in vain. Its connection runs what has arrived, and then closes whole, so that its next writes fail.

use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use super::{Entry, Register, VISITS_PER_TURN};
use crate::ClientProtocol;
use crate::connected::{Closing, Profile};
use crate::runtime::{self, Aborter};

/// Each of these pauses is looked for during an equal share of the time.
pub(super) const PAUSES_MS: [u64; 5] = [200, 100, 25, 5, 1];
const TIME_MAX: Duration = Duration::from_secs(2);

/// A connection that waits for its pause.
pub(super) struct Candidate {
    pub(super) slot: usize,
    pub(super) profile: Rc<Profile>,
    socket: Aborter,
    /// Its [idle turn](crate::runtime::Deadlines::idle_turn) at the last look, if it had no input then.
    idle_at: Option<u64>,
}

impl Candidate {
    pub(super) fn new(slot: usize, entry: &Entry) -> Self {
        Self {
            slot,
            profile: Rc::clone(&entry.profile),
            socket: entry.socket.clone(),
            idle_at: None,
        }
    }

    /// Closes the connection if it has been idle since the last look. Returns whether it still waits.
    fn look(&mut self, register: &Register) -> bool {
        let profile = &self.profile;
        if register.profile_at(self.slot, profile.id).is_none() {
            return false;
        }
        let may_close = register.deadlines.stopping() || !profile.must_stay_open.get();
        let has_paused = self.has_paused(register, may_close);
        if has_paused {
            self.close_now(register);
        }
        !has_paused
    }

    /// Whether it has been idle since the last call, and could be closed at both times.
    pub(super) fn has_paused(&mut self, register: &Register, may_close: bool) -> bool {
        let turn = register.deadlines.idle_turn(self.slot);
        let turn = turn.filter(|_| may_close && !self.socket.has_unread_input());
        std::mem::replace(&mut self.idle_at, turn) == turn && turn.is_some()
    }

    /// Only for one that [has paused](Self::has_paused).
    pub(super) fn close_now(&self, register: &Register) {
        if self.profile.reads_replies() {
            self.profile.closing.set(Closing::Now);
            register.deadlines.linger(self.slot);
        } else {
            self.socket.shutdown_read();
        }
    }

    fn close_after_reply(&self) {
        self.profile.close_no_later_than(Closing::AfterReply);
    }
}

pub(super) async fn run(register: Rc<Register>) {
    let (node, began) = (&register.env.node, Instant::now());
    let share = TIME_MAX.min(node.settings.shutdown_timeout / 2) / PAUSES_MS.len() as u32;
    let mut waiting = candidates(&register, |entry| !entry.came_late);
    let mut has_reported = false;
    let mut let_node_leave = || {
        if !std::mem::replace(&mut has_reported, true) {
            node.cores_with_clients.fetch_sub(1, Ordering::Relaxed);
        }
    };
    look_at_all(&mut waiting, |it| it.look(&register)).await;
    for (shares, pause_ms) in (1..).zip(PAUSES_MS) {
        while !waiting.is_empty() && began.elapsed() < share * shares {
            // Cluster clients, for example, stay open however long the node waits.
            if waiting.iter().all(|it| it.profile.must_stay_open.get()) {
                let_node_leave();
            }
            runtime::sleep(Duration::from_millis(pause_ms).min(share)).await;
            look_at_all(&mut waiting, |it| it.look(&register)).await;
        }
    }
    for candidate in waiting {
        candidate.close_after_reply();
    }
    let_node_leave();
}

/// Closes the connections that are left when the node stops, each after its next reply or in the shortest pause.
pub(super) fn finish(register: &Rc<Register>) {
    let mut waiting = candidates(register, |it| it.profile.closing.get() != Closing::Now);
    // The stop itself ends the reading of the others.
    waiting.iter().for_each(Candidate::close_after_reply);
    waiting.retain(|it| it.profile.reads_replies());
    for candidate in &waiting {
        candidate.profile.closing.set(Closing::AfterAnyReply);
        register.deadlines.exempt_from_stop(candidate.slot);
    }
    let register = Rc::clone(register);
    runtime::spawn(async move {
        while !waiting.is_empty() {
            look_at_all(&mut waiting, |it| it.look(&register)).await;
            runtime::sleep(Duration::from_millis(1)).await;
        }
    });
}

fn candidates(register: &Register, is_wanted: fn(&Entry) -> bool) -> Vec<Candidate> {
    let entries = register.entries.borrow();
    let open = (0..).zip(entries.iter());
    open.filter_map(|(slot, entry)| Some((slot, entry.as_ref()?)))
        // HTTP announces the close in a response.
        .filter(|(_, entry)| entry.protocol != ClientProtocol::Http && is_wanted(entry))
        .map(|(slot, entry)| Candidate::new(slot, entry))
        .collect()
}

/// Keeps those of which `look` says that they still wait.
pub(super) async fn look_at_all(
    waiting: &mut Vec<Candidate>,
    look: impl Fn(&mut Candidate) -> bool,
) {
    // A connection that owes replies also counts as idle while it reads. Such a read ends within a turn.
    runtime::yield_to_io().await;
    for (visited, mut candidate) in (1_usize..).zip(std::mem::take(waiting)) {
        if look(&mut candidate) {
            waiting.push(candidate);
        }
        if visited.is_multiple_of(VISITS_PER_TURN) {
            runtime::yield_to_io().await;
        }
    }
}
