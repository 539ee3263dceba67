//! Busy polling: after its last operation on a key, a pinned core keeps looking at its sockets and
//! mailbox for a while instead of sleeping. The next request then need not wait for a CPU to wake.
//!
//! One task polls, by having the core take turn after turn. Requests pay nothing for
//! it: between turns the task looks at what the core counts anyway. glommio's own `spin_before_park`
//! would also spin after each timer, cannot be switched off later, and does not tell how long it has spun.
//!
//! - **Idle.** Probes, scrapes, heartbeats and anti-entropy touch no key, so they start no polling.
//! - **Saturated.** A core that never runs out of work does not sleep either, so the task rests.
//! - **Other threads** get the CPU between empty turns. If they keep taking it, the task rests
//!   too: the scheduler prefers a core that wakes up over one that has yielded.
//! - **Accounting.** The time of empty turns is polling time. All other CPU time is busy time.

use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use super::Core;
use crate::runtime;

/// A longer turn had work that nothing else tells of: a tick, a handshake, a slice of a long job.
const EMPTY_TURN_MAX: Duration = Duration::from_micros(25);

/// After work, so many turns may still complete its writes and start the next reads.
const TRAILING_TURNS: u32 = 2;

/// A core is saturated after so many turns in a row that were not empty.
const SATURATED_TURNS: u32 = 256;

/// It then rests so many times as long as these turns took.
const SATURATED_REST: u32 = 8;

/// How often other threads are offered the CPU. A request that comes meanwhile waits for that system call.
const YIELD_INTERVAL: Duration = Duration::from_micros(100);

/// A yield is long from here on. A heartbeat takes far less.
const LONG_YIELD: Duration = Duration::from_micros(500);

/// The CPU is crowded if a long yield follows another within so many times its length. One alone
/// may be a scrape, or a pause of the virtual machine.
const CROWDED_WITHIN: u32 = 4;

/// The core then rests so many times that length, so that yielding costs it little of its time.
const CROWDED_REST: u32 = 200;

const REST_MAX: Duration = Duration::from_secs(1);

/// What a core did in one turn.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Turn {
    /// Operations on keys, which keep it polling.
    Operations,
    OtherWork,
    Nothing,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verdict {
    Working,
    Empty,
    Saturated { rest: Duration },
    Expired,
}

/// Judges the turns of a core while it polls.
#[derive(Debug)]
struct Turns {
    /// How long to poll after the last operation.
    limit: Duration,
    last_operation: Instant,
    last_empty: Instant,
    since_empty: u32,
    since_work: u32,
    last_long_yield: Option<Instant>,
}

impl Turns {
    fn new(limit: Duration, now: Instant) -> Self {
        Self {
            limit,
            last_operation: now,
            last_empty: now,
            since_empty: 0,
            since_work: 0,
            last_long_yield: None,
        }
    }

    fn judge(&mut self, turn: Turn, began: Instant, now: Instant) -> Verdict {
        if turn == Turn::Operations {
            self.last_operation = now;
        } else if now - self.last_operation >= self.limit {
            return Verdict::Expired;
        }
        self.since_work = match turn == Turn::Nothing && now - began <= EMPTY_TURN_MAX {
            true => self.since_work.saturating_add(1),
            false => 0,
        };
        if self.since_work > TRAILING_TURNS {
            (self.last_empty, self.since_empty) = (now, 0);
            return Verdict::Empty;
        }
        debug_assert!(self.since_empty < SATURATED_TURNS, "polling has ended");
        self.since_empty += 1;
        if self.since_empty < SATURATED_TURNS {
            return Verdict::Working;
        }
        let rest = (now - self.last_empty) * SATURATED_REST;
        Verdict::Saturated { rest }
    }

    /// Judges a yield to other threads. Returns how long to rest if the CPU is crowded.
    fn yielded(&mut self, began: Instant, now: Instant) -> Option<Duration> {
        let length = now - began;
        if length < LONG_YIELD {
            return None;
        }
        let last = self.last_long_yield.replace(now)?;
        (began - last < length * CROWDED_WITHIN).then(|| length * CROWDED_REST)
    }
}

impl Core {
    /// Polls whenever there were operations. Ends once this node does not poll.
    pub(super) async fn busy_poll(self: Rc<Self>) {
        while !self.busy_poll_limit().is_zero() {
            let operations = self.operations();
            while self.operations() == operations {
                self.env.idle.next_activity().await;
            }
            if let Some(rest) = self.poll_turns().await {
                runtime::sleep(rest.min(REST_MAX)).await;
            }
        }
    }

    /// Polls until there is no reason to. Returns how long to rest then, if at all.
    async fn poll_turns(&self) -> Option<Duration> {
        let mut began = Instant::now();
        let mut turns = Turns::new(self.busy_poll_limit(), began);
        let mut operations = self.operations();
        let mut next_yield = began;
        while !self.busy_poll_limit().is_zero() {
            runtime::yield_to_io().await;
            let before = std::mem::replace(&mut operations, self.operations());
            let has_worked = self.env.idle.take_activity() | self.env.output.has_coordinated.take();
            let turn = match (operations != before, has_worked) {
                (true, _) => Turn::Operations,
                (false, true) => Turn::OtherWork,
                (false, false) => Turn::Nothing,
            };
            let now = Instant::now();
            match turns.judge(turn, began, now) {
                Verdict::Expired => break,
                Verdict::Saturated { rest } => return Some(rest),
                Verdict::Working => {}
                Verdict::Empty => {
                    self.env.meter.polled(now - began);
                    if now >= next_yield {
                        next_yield = now + YIELD_INTERVAL;
                        std::thread::yield_now();
                        if let Some(rest) = turns.yielded(now, Instant::now()) {
                            return Some(rest);
                        }
                    }
                }
            }
            began = now;
        }
        None
    }

    fn busy_poll_limit(&self) -> Duration {
        Duration::from_micros(self.env.node.busy_poll_us.load(Ordering::Relaxed))
    }

    /// A number that changes whenever this core reads, writes or passes on a key or a message.
    fn operations(&self) -> u64 {
        let cluster = self.env.cluster.borrow();
        let (store, coordinator) = (cluster.stats(), cluster.counters());
        let counts = [
            store.gets,
            store.sets,
            store.removes,
            cluster.copies().counts().hits,
            coordinator.forward_get,
            coordinator.write_attempts,
            coordinator.changes,
            self.env.counters.batches_sent.get(),
            self.env.counters.operations_for_others.get(),
            self.env.counters.messages_published.get(),
            self.env.counters.messages_delivered.get(),
        ];
        counts.into_iter().fold(0, u64::wrapping_add)
    }
}

#[cfg(test)]
mod tests {
    use super::Turn::{Nothing, Operations, OtherWork};
    use super::Verdict::{Empty, Expired, Saturated, Working};
    use super::*;

    const US: Duration = Duration::from_micros(1);

    /// The verdicts on turns that take `length` each.
    fn judged(limit: Duration, length: Duration, all: &[Turn]) -> Vec<Verdict> {
        let mut now = Instant::now();
        let mut turns = Turns::new(limit, now);
        let judge = |&turn: &Turn| {
            now += length;
            turns.judge(turn, now - length, now)
        };
        all.iter().map(judge).collect()
    }

    #[test]
    fn only_operations_prolong_polling() {
        let last = |turn| judged(3 * US, US, &[Nothing, turn, Nothing])[2];
        assert_eq!(last(Operations), Working);
        assert_eq!(last(OtherWork), Expired);
    }

    #[test]
    fn turns_right_after_work_are_not_empty() {
        let verdicts = judged(
            REST_MAX,
            US,
            &[OtherWork, Nothing, Nothing, Nothing].repeat(2),
        );
        assert_eq!(verdicts, [Working, Working, Working, Empty].repeat(2));
    }

    #[test]
    fn long_turns_are_not_empty() {
        let verdicts = judged(REST_MAX, EMPTY_TURN_MAX + US, &[Nothing; 8]);
        assert_eq!(verdicts, [Working; 8]);
    }

    #[test]
    fn saturated_cores_rest() {
        let turns = [Operations, Nothing].repeat(SATURATED_TURNS as usize / 2);
        let rest = US * SATURATED_TURNS * SATURATED_REST;
        let mut verdicts = judged(REST_MAX, US, &turns);
        assert_eq!(verdicts.pop(), Some(Saturated { rest }));
        assert!(verdicts.iter().all(|&verdict| verdict == Working));
    }

    #[test]
    fn only_repeated_long_yields_pause_polling() {
        let start = Instant::now();
        let mut turns = Turns::new(REST_MAX, start);
        let mut yielded = |began, ended| turns.yielded(start + US * began, start + US * ended);
        assert_eq!(yielded(0, 1000), None);
        assert_eq!(yielded(1010, 1050), None);
        assert_eq!(yielded(9000, 10_000), None);
        assert_eq!(yielded(11_000, 12_000), Some(1000 * US * CROWDED_REST));
    }

    #[test]
    fn cores_with_empty_turns_never_rest() {
        let turns = [Operations, Nothing, Nothing, Nothing].repeat(SATURATED_TURNS as usize);
        let verdicts = judged(REST_MAX, US, &turns);
        assert!(verdicts.iter().all(|it| matches!(it, Working | Empty)));
    }
}
