//! A connection while some of its responses wait: it goes on reading and handling requests, starts those
//! whose keys are free, and writes each pass when it is complete.
//!
//! ```text
//!   ┌─► end the pass ─► start what may start ─┬─► the oldest pass is complete: write ─┐
//!   │                          ▲              ├─► wait until something returns ───────┤
//!   │                          └──────────────┼───────────────────────────────────────┘
//!   └──────── handle more requests ◄──────────┘ more input, and room for it
//! ```
//!
//! It stops handling requests at a *barrier*: anything but [`Next::Read`], [`Next::Write`] and a job that
//! names its keys. It always waits for all that it has begun, also if its client has gone.
//!
//! It reads on by asking whether its socket has input, because a pending read cannot be given up. On io_uring
//! that takes a second descriptor, so only a client that has been seen to pipeline gets it.

use std::future::poll_fn;
use std::task::Poll;

use super::{Connection, Next, Protocol, Service};
use crate::runtime::{self, Transport, Wait};
use crate::server::Pipeline;
use crate::server::pushes::Pushes;

/// So many passes that end with a job are handled before their commands start, so that those share batches.
const PASSES_GATHERED: usize = 32;

/// What ends a wait.
pub(super) enum Event {
    Returned,
    Input,
}

impl<S: Service, P: Protocol<S>, T: Transport> Connection<S, P, T> {
    /// Goes on from a pass that has ended with `next`, until no response waits. Returns the step that
    /// follows the last pass, whose responses are not written yet; `None` if the client is gone.
    pub(super) async fn overlap(
        &mut self,
        mut next: Next<S::Job>,
        pipeline: &mut Pipeline<S::Format>,
    ) -> Option<Next<S::Job>> {
        let mut gathered = 0;
        loop {
            let has_job;
            (next, has_job) = self.schedule(next, pipeline);
            if !pipeline.is_waiting() {
                return Some(next);
            }
            let has_more = self.has_more();
            self.is_pipelining |= !self.input.unread().is_empty() || pipeline.measured.keyed > 1;
            pipeline.end_pass(
                self.protocol
                    .pushes()
                    .map(Pushes::taken)
                    .unwrap_or_default(),
            );
            if std::mem::take(&mut self.input.timed) {
                // The rest of a request may have to wait for the node, so it has no timeout meanwhile.
                self.watch.wait_for(Wait::Nothing);
            }
            self.hold(pipeline, 0);
            if !matches!(next, Next::Run(_)) {
                self.release();
            }
            gathered += 1;
            let mut goes_on =
                has_job && has_more && gathered < PASSES_GATHERED && self.may_go_on(pipeline);
            // A turn for memory would hold up the responses that wait, so it comes after them.
            while !(goes_on && self.try_reserve()) {
                gathered = 0;
                if !self.wait_to_go_on(&mut next, pipeline).await {
                    return self.is_there().then_some(next);
                }
                (next, goes_on) = (Next::Write, true);
            }
            next = self.handle(pipeline);
        }
    }

    /// Gives the pass's job its place among the other requests, unless it is a barrier. Returns whether it did.
    fn schedule(
        &mut self,
        next: Next<S::Job>,
        pipeline: &mut Pipeline<S::Format>,
    ) -> (Next<S::Job>, bool) {
        match next {
            Next::Run(job) if self.budget.has_room_for(self.service.weight(&job)) => {
                match self
                    .service
                    .schedule(&self.state, job, !self.has_more(), pipeline)
                {
                    None => (Next::Write, true),
                    Some(barrier) => (Next::Run(barrier), false),
                }
            }
            next => (next, false),
        }
    }

    /// Whether more requests may be handled while others wait.
    fn may_go_on(&self, pipeline: &Pipeline<S::Format>) -> bool {
        !pipeline.closes
            && self.is_there()
            && !pipeline.repeats_reads()
            && pipeline.has_room(&self.shared.budget)
    }

    /// Starts requests and writes responses until there are more requests to handle. Returns false
    /// instead once all responses are complete.
    async fn wait_to_go_on(
        &mut self,
        next: &mut Next<S::Job>,
        pipeline: &mut Pipeline<S::Format>,
    ) -> bool {
        let (mut has_ended, mut was_full) = (false, false);
        loop {
            self.service.advance(&self.state, pipeline).await;
            if pipeline.can_complete(&self.shared.budget) {
                if !self.complete(pipeline).await {
                    return false;
                }
                continue;
            }
            if pipeline.has_ready() {
                continue;
            }
            let may_go_on = self.may_go_on(pipeline);
            if !pipeline.has_room(&self.shared.budget) && !std::mem::replace(&mut was_full, true) {
                self.shared.counters.pipelines_full.add(1);
            }
            if may_go_on && matches!(next, Next::Write) && self.has_more() {
                runtime::yield_to_io().await;
                return true;
            }
            let reads = may_go_on && matches!(next, Next::Read | Next::Write) && !has_ended;
            let event = self
                .wait(reads && self.input.reads_at_once(&self.budget))
                .await;
            if matches!(event, Event::Input) && self.input.reads_at_once(&self.budget) {
                match self.read(Some(self.held_by(pipeline))).await {
                    Ok(()) => return true,
                    Err(Some(error)) => *next = Next::Refuse(error),
                    // The next read finds the end again, after the responses are written.
                    Err(None) => has_ended = true,
                }
                self.input.timed = false;
                self.watch.wait_for(Wait::Nothing);
            }
        }
    }

    /// Waits until a batch returns or a job ends, and if it `reads`, for input.
    #[inline]
    pub(super) fn wait(&mut self, reads: bool) -> impl Future<Output = Event> {
        let reads = reads && self.stream.watch_input(self.is_pipelining);
        poll_fn(move |context| {
            if self.service.poll_returned(&self.state, context).is_ready() {
                Poll::Ready(Event::Returned)
            } else if reads && (self.has_input || self.stream.poll_input(context).is_ready()) {
                self.has_input = true;
                Poll::Ready(Event::Input)
            } else {
                Poll::Pending
            }
        })
    }

    /// Completes the oldest passes, as many as one write takes, and writes them. Returns false instead
    /// of writing if no response waits any more.
    async fn complete(&mut self, pipeline: &mut Pipeline<S::Format>) -> bool {
        pipeline.is_abandoned = self.is_gone;
        loop {
            self.service.complete(&self.state, pipeline).await;
            self.hold(pipeline, 0);
            if !pipeline.is_waiting() {
                return false;
            }
            if pipeline.is_completing() {
                let written = pipeline.responses.len();
                let measured = &mut pipeline.measured;
                measured.bytes += written - std::mem::take(&mut measured.response_at);
                break;
            }
            self.service.answered(&self.state, pipeline);
            if pipeline.is_full() || !pipeline.can_complete(&self.shared.budget) {
                break;
            }
        }
        let was_full = pipeline.is_completing() || pipeline.is_full();
        self.write(pipeline).await;
        if let Some(pushes) = self.protocol.pushes() {
            pushes.note_written_to(pipeline.completed_pushes());
        }
        self.hold(pipeline, 0);
        if was_full {
            // Putting that much together may have taken a while.
            runtime::yield_to_io().await;
        }
        true
    }
}
