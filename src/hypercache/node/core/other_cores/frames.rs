//! Has the cores of this node carry out frames: those of peers, and those that a transaction sends to its own node.

use std::rc::Rc;

use super::OtherCores;
use crate::cluster::coordinator::Lane;
use crate::cluster::message::{self, Malformed};
use crate::node::access::Session;
use crate::node::core::connection::ConnectionState;
use crate::node::core::env::Env;
use crate::node::messages::{PeerFrame, Task};
use crate::node::security::ListenerKind;
use crate::telemetry::work::Work;

impl PeerFrame {
    pub(in crate::node::core) fn execute(&mut self, env: &Env) {
        let (began, now) = env.meter.now();
        let served = (env.cluster.borrow_mut()).handle_frame(&self.bytes, now, &mut self.answer);
        (self.malformed, self.worked_ns) = (served.is_err(), began.elapsed_ns());
    }
}

impl OtherCores {
    /// Has each frame carried out by its core, and returns them with their answers, in no order.
    pub async fn run_frames(
        &self,
        state: &ConnectionState,
        mut frames: Vec<PeerFrame>,
    ) -> Result<Vec<PeerFrame>, Malformed> {
        let mut served = Vec::from_iter(frames.extract_if(.., |it| it.core == self.env.id));
        for frame in frames {
            self.ask(state, frame.core, Task::Frame(Box::new(frame)))
                .await;
        }
        for frame in &mut served {
            if let Some(bytes) = self.env.room_for_frame(&frame.bytes) {
                self.env.make_room(bytes).await;
            }
            frame.execute(&self.env);
            self.env.after_cluster();
        }
        let done = state.answers.take().await.into_iter();
        served.extend(done.filter_map(|task| match task {
            Task::Frame(frame) => Some(*frame),
            _ => None,
        }));
        match served.iter().any(|frame| frame.malformed) {
            true => Err(Malformed),
            false => Ok(served),
        }
    }

    /// The answer to a frame for any cores, and for how many nanoseconds they have worked.
    pub async fn run_split(
        &self,
        state: &ConnectionState,
        frame: &[u8],
    ) -> Result<(Vec<u8>, u64), Malformed> {
        let split = message::split(frame, self.env.cores)?;
        let parts = split.parts.into_iter();
        let parts = parts.map(|(core, bytes)| PeerFrame::new(core, bytes));
        let frames = self.run_frames(state, parts.collect()).await?;
        let worked_ns = frames.iter().map(|frame| frame.worked_ns).sum();
        let answers = Vec::from_iter(frames.into_iter().map(|it| (it.core, it.answer)));
        Ok((message::join(&split.order, &answers)?, worked_ns))
    }

    /// Stands in for the network on the link to this very node.
    pub async fn carry_own_frames(self: Rc<Self>) {
        let (env, me) = (&self.env, self.env.view().me());
        let alarm = env.output.watch_outbox(me, Lane::Data);
        let next = || {
            let mut cluster = env.cluster.borrow_mut();
            let polled = cluster.poll(me, Lane::Data);
            polled.map(|(sequence, frame)| (sequence, frame.to_vec()))
        };
        loop {
            let Some((sequence, frame)) = next() else {
                alarm.rung().await;
                continue;
            };
            let state = env
                .connections
                .open(Session::in_the_clear(ListenerKind::Management));
            let (answer, _) = self.run_split(&state, &frame).await.unwrap_or_default();
            let piece = env.meter.begin_lightly(Work::PeerFrames);
            let now = env.meter.began_at(&piece);
            (env.cluster.borrow_mut()).answered(me, Lane::Data, sequence, &answer, now);
            env.meter.end_timed(piece);
            env.after_cluster();
            // A transaction that asks again and again must not keep the core to itself.
            crate::runtime::yield_to_io().await;
        }
    }
}
