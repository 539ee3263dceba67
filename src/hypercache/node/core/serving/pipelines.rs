//! Carries out what a connection's [`Schedule`](crate::commands::Schedule) starts, and puts the responses
//! together.

use std::rc::Rc;

use super::Serving;
use crate::commands::schedule::EntryId;
use crate::commands::waypoints::Met;
use crate::commands::{Batch, CommandId, Fanout};
use crate::node::core::connection::{ConnectionState, Ended};
use crate::node::messages::Task;
use crate::runtime;
use crate::server::Pipeline;
use crate::server::memory_queue::{MemoryTurn, wait_for_memory};
use crate::server::pipeline::{Format, Lone};

impl Serving {
    /// See [`Service::start_lone`](crate::server::connection::Service::start_lone).
    pub(super) async fn start_lone(&self, state: &ConnectionState, batch: Box<Batch>) {
        let is_own = batch.target() == self.env.id;
        if let Some(batch) = self.other_cores.start_batch(state, batch).await {
            state.answers.expect_one();
            state.answers.arrived(Some(Task::Batch(batch)));
        }
        if is_own {
            self.env.after_cluster();
        }
    }

    /// See [`Service::complete_lone`](crate::server::connection::Service::complete_lone).
    #[inline]
    pub(super) fn complete_lone<F: Format>(
        &self,
        state: &ConnectionState,
        lone: Lone<F>,
        pipeline: &mut Pipeline<F>,
    ) {
        let Some(Task::Batch(mut batch)) = state.answers.take_one() else {
            unreachable!("a lone request waits for its batch alone")
        };
        if !batch.met.is_empty() {
            pipeline.resume(lone);
            return self.put_back(state, pipeline, batch);
        }
        self.note_returned(state, &mut batch);
        let (began, now) = self.env.meter.now();
        let (view, calendar) = (self.env.view.borrow(), self.env.calendar.get());
        let context = self.env.context(&view, &calendar, now);
        if let Some(answer) = pipeline.complete_lone(lone, batch, self.env.id, &context) {
            self.env
                .meter
                .completed_lone(state, pipeline, answer, began);
        }
    }

    /// See [`Service::advance`](crate::server::connection::Service::advance).
    pub(super) async fn advance_pipeline<F: Format>(
        &self,
        state: &ConnectionState,
        pipeline: &mut Pipeline<F>,
    ) {
        while let Some(task) = state.answers.take_one() {
            if let Task::Batch(batch) = task {
                self.put_back(state, pipeline, batch);
            }
        }
        while let Some(ended) = state.answers.take_ended() {
            match ended {
                Ended::Job(job, mut met) => {
                    self.hold_replies(state, pipeline, job, &mut met);
                    pipeline.schedule().end_job(job);
                }
                Ended::Wait(entry) => pipeline.end_wait(entry),
            }
        }
        let mut has_started = false;
        while let Some(batch) = pipeline.next_batch() {
            has_started = true;
            if let Some(batch) = self.other_cores.start_batch(state, batch).await {
                self.put_back(state, pipeline, batch);
            }
        }
        if has_started {
            // The core may have become idle while the client read earlier responses.
            self.env.note_activity();
            self.env.after_cluster();
        }
    }

    fn put_back<F: Format>(
        &self,
        state: &ConnectionState,
        pipeline: &mut Pipeline<F>,
        mut batch: Box<Batch>,
    ) {
        self.note_returned(state, &mut batch);
        self.hold_replies(state, pipeline, batch.entry(), &mut batch.met);
        pipeline.schedule().put_back(batch);
    }

    /// Has the replies of an entry wait for the waypoints that it has met.
    #[inline]
    fn hold_replies<F: Format>(
        &self,
        state: &ConnectionState,
        pipeline: &mut Pipeline<F>,
        entry: EntryId,
        met: &mut Vec<Met>,
    ) {
        if !met.is_empty() {
            pipeline.begin_wait(entry);
            self.spawn_wait(state, entry, std::mem::take(met));
        }
    }

    #[cold]
    fn spawn_wait(&self, state: &ConnectionState, entry: EntryId, met: Vec<Met>) {
        let (env, connection) = (Rc::clone(&self.env), Rc::clone(&state.answers));
        runtime::spawn(async move {
            env.await_waypoints(met).await;
            connection.add_ended(Ended::Wait(entry));
        });
    }

    #[inline]
    fn note_returned(&self, state: &ConnectionState, batch: &mut Batch) {
        state.add_work(std::mem::take(&mut batch.worked_ns));
        if batch.has_failed_write() {
            state.answers.has_failed_write.set(true);
        }
        self.env.cluster.borrow_mut().keep_copies(batch);
    }

    /// See [`Service::complete`](crate::server::connection::Service::complete).
    pub(super) async fn complete_pipeline<F: Format>(
        &self,
        state: &ConnectionState,
        pipeline: &mut Pipeline<F>,
    ) {
        let (mut _turn, mut repeated) = (None, None);
        if pipeline.needs_memory() {
            self.env.meter.resumed(pipeline);
            // Boxed, or each idle connection would reserve memory for it.
            let (turn, read) = Box::pin(self.read_in_turn(state, pipeline)).await;
            (_turn, repeated) = (Some(turn), read);
        } else if pipeline.is_completing() {
            self.env.meter.resumed(pipeline);
        } else {
            pipeline.begin_completing();
            let worked_ns = state.worked_ns.take();
            pipeline.shares.nanos = worked_ns;
            pipeline.measured.worked_ns += worked_ns;
        }
        pipeline.follow(&self.env.budget);
        let (began, now) = self.env.meter.now();
        let repeated = repeated.as_deref();
        let repeated = repeated.and_then(|(fanout, asked)| fanout.outcome(*asked));
        self.env.with_context(now, |context| {
            pipeline.complete(self.env.id, context, repeated)
        });
        self.env.meter.completed(state, pipeline, began);
        self.env.spans.end_recorded(pipeline);
    }

    /// Waits for the memory of a pipeline's next response, and reads its value again if need be.
    async fn read_in_turn<F: Format>(
        &self,
        state: &ConnectionState,
        pipeline: &Pipeline<F>,
    ) -> (MemoryTurn<'_>, Option<Box<(Fanout, CommandId)>>) {
        let turn = wait_for_memory(&self.env.budget, 0).await;
        let Some(read) = pipeline.postponed_read() else {
            return (turn, None);
        };
        let mut fanout = self.env.fanout();
        let asked = fanout.ask(read);
        // Other batches of the connection may return meanwhile.
        self.other_cores
            .run_in_turn(&state.fork(), &mut fanout, &turn, 1)
            .await;
        (turn, Some(Box::new((fanout, asked))))
    }
}
