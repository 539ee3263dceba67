//! Serves a peer's frame: routes each operation to the part that answers it. Every response is
//! immediate. Operations beyond the frame's [`Budget`] get [`Refusal::Later`] and are resent in the
//! next frame.

use super::Coordinator;
use super::repeats::Repeats;
use crate::clock::UnixMs;
use crate::cluster::message::{Answer, Frames, Malformed, PeerOp, QueryOp, Refusal, begin_answers};
use crate::cluster::repair::pull::handle_pull;
use crate::cluster::repair::scan::scan_cost;
use crate::cluster::repair::serve::{Budget, handle_compare_many, handle_fetch};
use crate::cluster::replica::Here;
use crate::cluster::replica::restore_value;
use crate::cluster::replica::testimony::testify;
use crate::hash::KeyHash;
use crate::store::PREFETCHED_MAX;

/// The next operations of a frame. They are decoded together, so that their cache misses overlap.
#[derive(Default)]
struct Chunk<'a> {
    /// Each with the hash of its key, if it has one. `None` if it cannot be decoded.
    ops: [(Option<PeerOp<'a>>, KeyHash); PREFETCHED_MAX],
    len: usize,
    /// The hashes to prefetch: only those of real keys, since any other may be another core's.
    hashes: [KeyHash; PREFETCHED_MAX],
    keys: usize,
}

impl<'a> Chunk<'a> {
    /// Replaces the operations by the next ones. Returns whether the frame may have more.
    fn refill(&mut self, bodies: &mut Frames<'a>) -> Result<bool, Malformed> {
        (self.len, self.keys) = (0, 0);
        for (op, hash) in &mut self.ops {
            let Some(body) = bodies.next() else {
                return Ok(false);
            };
            *op = PeerOp::decode(body?).ok();
            if let Some(key) = op.as_ref().and_then(PeerOp::key) {
                *hash = KeyHash::of(key);
                self.hashes[self.keys] = *hash;
                self.keys += 1;
            }
            self.len += 1;
        }
        Ok(true)
    }
}

fn operations(frame: &[u8]) -> impl Iterator<Item = PeerOp<'_>> {
    let bodies = Frames::new(frame)
        .into_iter()
        .flatten()
        .map_while(Result::ok);
    bodies.filter_map(|body| PeerOp::decode(body).ok())
}

impl Coordinator {
    /// Executes a frame of operations for this core and appends the response to `reply`.
    ///
    /// # Errors
    ///
    /// [`Malformed`] if the framing is invalid. Operations before the error have been executed.
    pub fn handle_frame(
        &mut self,
        frame: &[u8],
        now: UnixMs,
        reply: &mut Vec<u8>,
    ) -> Result<(), Malformed> {
        self.env.steady.advance(now);
        let begin = reply.len();
        let mut budget = Budget::new(&self.env, begin);
        begin_answers(reply, self.env.view.terms());
        let mut bodies = Frames::new(frame)?;
        let mut chunk = Chunk::default();
        let mut repeats = Repeats::new(self.env.config.delta_bytes_min);
        let mut shown = Vec::new();
        loop {
            // The operations before a framing error are executed.
            let has_more = chunk.refill(&mut bodies);
            if chunk.keys > 0 {
                (self.replica).prefetch_for_writes(&self.env, &chunk.hashes[..chunk.keys]);
            }
            for (op, hash) in &chunk.ops[..chunk.len] {
                self.env.counters.peer_operations_served += 1;
                match op {
                    Some(op) if self.admits(&budget, op, reply) && repeats.find(op).is_none() => {
                        let before = reply.len();
                        match self.heed_holds(op, *hash) {
                            Ok(None) => self.handle_one(op, *hash, &mut budget, now, reply),
                            Ok(Some(read)) => {
                                self.handle_one(&read, *hash, &mut budget, now, reply)
                            }
                            Err(refusal) => refusal.encode(reply),
                        }
                        repeats.note(op, (), reply.len() - before);
                        self.env.waypoints.show(op, *hash, &mut shown);
                    }
                    Some(_) => Answer::Refused(Refusal::Later).encode(reply),
                    None => Answer::Refused(Refusal::Unknown).encode(reply),
                }
            }
            if !has_more? {
                break;
            }
        }
        self.env.waypoints.encode(&mut shown, reply);
        self.run_ready(now);
        self.env.counters.peer_bytes_received += frame.len() as u64;
        self.env.counters.peer_bytes_sent += (reply.len() - begin) as u64;
        Ok(())
    }

    /// The [room](crate::store::Shard::room_for) that a frame's plain writes of at least `bytes_min` need.
    pub fn room_for_frame(&self, frame: &[u8], bytes_min: usize) -> usize {
        let room = |op| {
            let PeerOp::Write(write) = op else {
                return None;
            };
            let bytes = Some(write.value?.len()).filter(|&it| it >= bytes_min)?;
            Some(self.room_for(KeyHash::of(write.key), write.key, bytes))
        };
        operations(frame).filter_map(room).sum()
    }

    /// Whether the answer to a frame would have a value of at least `bytes`.
    pub fn reads_large_value(&self, frame: &[u8], bytes: usize, now: UnixMs) -> bool {
        operations(frame).any(|op| {
            let (PeerOp::Get { key }
            | PeerOp::Read { key, value: true }
            | PeerOp::Query(QueryOp { key, .. })) = op
            else {
                return false;
            };
            let (shard, hash) = (self.env.local.shard(), KeyHash::of(key));
            let is_here = hash.partition().core(self.env.config.cores) == self.env.config.core;
            let item = is_here.then(|| shard.peek(hash, key, now)).flatten();
            item.is_some_and(|item| {
                item.value.rope().is_some() || item.value.bytes().len() >= bytes
            })
        })
    }

    fn admits(&self, budget: &Budget, op: &PeerOp<'_>, reply: &[u8]) -> bool {
        let admits_scan = |span| budget.admits_keys(scan_cost(&self.env, span));
        match op {
            PeerOp::Read { .. } | PeerOp::Get { .. } | PeerOp::Prepare(_) | PeerOp::Lease(_) => {
                budget.admits_reply(reply)
            }
            PeerOp::Query(_) | PeerOp::Run(_) | PeerOp::Again(_) => {
                budget.admits_reply(reply) && budget.admits_keys(0)
            }
            PeerOp::Compare { span, .. } => admits_scan(*span),
            PeerOp::Exchange(op) => budget.admits_item() && admits_scan(op.span),
            PeerOp::Fetch { .. } => budget.admits_item(),
            // The answers to all others are small and quick.
            _ => true,
        }
    }

    /// Refuses a read that has to wait for a hold. Otherwise returns the read that an operation stands for, if any.
    #[inline(always)]
    fn heed_holds<'a>(
        &mut self,
        op: &PeerOp<'a>,
        hash: KeyHash,
    ) -> Result<Option<PeerOp<'a>>, Answer<'static>> {
        let (met, read) = match op {
            PeerOp::Get { .. } | PeerOp::Read { .. } | PeerOp::Query(_) | PeerOp::Lease(_) => {
                (None, None)
            }
            PeerOp::Again(op) => (Some(op.met), PeerOp::decode(op.body).ok()),
            _ => return Ok(None),
        };
        let holds = self.replica.key_holds_mut();
        holds
            .refusal_of_read(&self.env, hash, met)
            .map_or(Ok(read), Err)
    }

    /// `hash` is that of the operation's key, if it has one.
    fn handle_one(
        &mut self,
        op: &PeerOp<'_>,
        hash: KeyHash,
        budget: &mut Budget,
        now: UnixMs,
        reply: &mut Vec<u8>,
    ) {
        let Self {
            env,
            replica,
            repair,
            paxos,
            ..
        } = self;
        let refusal = match op {
            // These name many partitions, which are checked one by one.
            PeerOp::CompareMany { .. }
            | PeerOp::Touch { .. }
            | PeerOp::Evicted(_)
            | PeerOp::Chosen(_)
            | PeerOp::Waypoints(_)
            | PeerOp::Passed(_)
            | PeerOp::Stage(_)
            | PeerOp::End(..)
            | PeerOp::Standing { .. }
            | PeerOp::Behind { .. }
            | PeerOp::RelayedNotice { .. } => None,
            // A stop or a finisher need not be an owner.
            PeerOp::Tour(_) | PeerOp::Finish { .. } if env.is_here(hash.partition()) => None,
            _ if op.key().is_some() => replica.refusal(env, hash.partition()),
            _ => replica.refusal(env, op.partition()),
        };
        if let Some(refusal) = refusal {
            Answer::Refused(refusal).encode(reply);
            return;
        }
        match *op {
            PeerOp::Write(write) => {
                let configuration = env.view.configuration(hash.partition());
                replica
                    .handle_write(env, hash, &write, now)
                    .encode_with(configuration, reply);
            }
            PeerOp::Apply(write) => {
                replica.take_in(env, hash, &write, now).encode(reply);
                // It may have retired a record.
                paxos.wake(hash);
            }
            PeerOp::Offer(write) => repair
                .take_offered(&mut Here::new(env, replica, now), hash, &write)
                .encode(reply),
            PeerOp::Read { .. } if replica.is_tentative(env, hash) => {
                Answer::Refused(Refusal::Tentative).encode(reply)
            }
            PeerOp::Read { key, value } => replica.handle_read(env, hash, key, value, now, reply),
            PeerOp::Get { key } => replica.handle_get(env, hash, key, now, reply),
            PeerOp::Query(op) => {
                let searched = replica.handle_query(env, hash, &op, now, reply);
                budget.charge_search(searched);
            }
            PeerOp::Run(op) => {
                // A frame runs at most one slow script.
                let was_slow = replica.handle_run(env, hash, &op, now, reply);
                budget.charge_search(if was_slow { usize::MAX } else { 0 });
            }
            PeerOp::Inquire(op) => testify(env, replica, &op, &mut Vec::new(), now).encode(reply),
            PeerOp::Pull(op) => handle_pull(&mut Here::new(env, replica, now), hash, &op, reply),
            PeerOp::Behind { lost_hints } => {
                replica.handle_notice(env);
                if lost_hints {
                    repair.catch_up(env, replica);
                }
                Answer::Stored { holding: false }.encode(reply);
            }
            PeerOp::Vouch(op) => {
                repair.handle_vouch(env, replica, &op);
                Answer::Stored { holding: false }.encode(reply);
            }
            PeerOp::RelayedNotice { owner, is_last_hop } => {
                if owner == env.view.process() {
                    replica.handle_relayed_notice(env);
                } else if !is_last_hop {
                    env.pass_notice_on(owner);
                }
                Answer::Stored { holding: false }.encode(reply);
            }
            PeerOp::Tour(op) => {
                paxos.receive_tour(&mut Here::new(env, replica, now), hash, &op);
                Answer::Stored { holding: false }.encode(reply);
            }
            PeerOp::Propose(op) => {
                paxos.note_successor(&mut Here::new(env, replica, now), hash, op.base);
                replica.handle_proposal(env, hash, &op, now).encode(reply)
            }
            PeerOp::Delta(op) => {
                let whole = PeerOp::decode(op.body);
                if let Ok(PeerOp::Propose(proposal)) = whole {
                    paxos.note_successor(&mut Here::new(env, replica, now), hash, proposal.base);
                }
                match (whole, restore_value(env, hash, &op.write, now)) {
                    (Ok(op), Some(value)) => {
                        self.handle_one(&op.with_value(&value), hash, budget, now, reply)
                    }
                    _ => Answer::Refused(Refusal::NoBase).encode(reply),
                }
            }
            PeerOp::Prepare(op) => replica.handle_prepare(env, hash, &op, now, reply),
            PeerOp::Lease(op) => replica.handle_lease(env, &op, now, reply),
            PeerOp::Accept {
                configuration,
                made_from,
                write,
            } => {
                let answer = replica.accept(env, hash, configuration, made_from, &write, now);
                answer.encode(reply);
                paxos.wake(hash);
            }
            PeerOp::Install(op) => {
                replica.install(env, hash, &op, now).encode(reply);
                paxos.wake(hash);
            }
            PeerOp::Stage(op) => replica.handle_stage(env, &op, now, reply),
            PeerOp::End(batch, ending) => replica
                .handle_ending(env, (batch.stamp, ending), now)
                .encode(reply),
            PeerOp::Poll { batch, partition } => replica
                .handle_poll(env, (batch, partition), now)
                .encode(reply),
            PeerOp::Again(_) => Answer::Refused(Refusal::Unknown).encode(reply),
            PeerOp::Finish { ballot, .. } => match paxos.finish(env, hash.partition(), ballot) {
                true => Answer::Stored { holding: false }.encode(reply),
                false => Answer::Refused(Refusal::Busy).encode(reply),
            },
            PeerOp::Withdraw { ballot, .. } => {
                replica.take_withdrawal(hash, ballot);
                let holding = replica.holds(hash.partition());
                Answer::Stored { holding }.encode(reply);
                paxos.wake(hash);
            }
            PeerOp::Touch { hashes } => {
                env.handle_touch(hashes);
                Answer::Stored { holding: false }.encode(reply);
            }
            PeerOp::Overwritten { sets, removes, .. } => {
                env.local.shard_mut().count_writes(sets, removes);
                Answer::Stored { holding: false }.encode(reply);
            }
            PeerOp::Evicted(entries) => {
                env.handle_evicted(entries);
                Answer::Stored { holding: false }.encode(reply);
            }
            PeerOp::Chosen(entries) => {
                (entries.iter()).for_each(|it| replica.confirm(it.hash, (it.version, it.origin)));
                Answer::Stored { holding: false }.encode(reply);
            }
            PeerOp::Waypoints(op) => {
                env.learn_waypoints(&op, now);
                Answer::Stored { holding: false }.encode(reply);
            }
            PeerOp::Passed(op) => match env.answer_passed(&op, now) {
                true => Answer::Stored { holding: false }.encode(reply),
                false => Answer::Refused(Refusal::Busy).encode(reply),
            },
            PeerOp::Standing { owner } => match env.has_left_behind(owner) {
                true => Answer::Refused(Refusal::Behind).encode(reply),
                false => Answer::Stored { holding: false }.encode(reply),
            },
            PeerOp::CompareMany { digests } => {
                handle_compare_many(&mut Here::new(env, replica, now), digests, budget, reply)
            }
            PeerOp::Compare { span, digest } => {
                repair.handle_compare(env, replica, (span, digest), budget, now, reply)
            }
            PeerOp::Exchange(op) => {
                repair.handle_exchange(&mut Here::new(env, replica, now), &op, budget, reply)
            }
            PeerOp::Fetch { partition, hashes } => {
                handle_fetch(env, replica, partition, hashes, budget, now, reply);
            }
        }
    }
}
