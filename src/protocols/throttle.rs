//! Limits the keys that the batches of one core commit at once.
//!
//! A commit has a deadline, and its holds become overdue. If all batches of a burst began together, each would take as long
//! as the whole burst, and most would fail. Here they wait in their order instead, before any of those times begins.

use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use crate::runtime::{self, Credits};

/// A transaction with more keys is a batch. Smaller ones never wait here.
pub const FREE_KEYS_MAX: usize = 16;
/// A batch with more keys takes all the room.
const KEYS_MAX: usize = 2_048;
/// A batch gives its room back after this time, because it may be waiting for a hold or a lost node.
const COUNTED_FOR: Duration = Duration::from_millis(500);

thread_local! {
    static ROOM: Rc<Credits> = Rc::new(Credits::new(KEYS_MAX));
}

/// Runs the commit of so many keys once there is room for them.
pub async fn run<T>(keys: usize, commit: impl Future<Output = T>) -> T {
    let room = ROOM.with(Rc::clone);
    let taken = room.acquire(keys.min(KEYS_MAX)).await;
    let mut commit = pin!(commit);
    if let Some(outcome) = runtime::timeout(COUNTED_FOR, commit.as_mut()).await {
        return outcome;
    }
    drop(taken);
    commit.await
}

#[cfg(test)]
mod tests {
    use std::future::pending;
    use std::task::{Context, Waker};

    use super::*;
    use crate::runtime::{DriverChoice, oneshot};

    fn on_a_core(test: impl Future<Output = ()>) {
        runtime::run_core(None, DriverChoice::Auto, |_| test).unwrap();
    }

    fn is_done(batch: std::pin::Pin<&mut impl Future>) -> bool {
        let mut context = Context::from_waker(Waker::noop());
        batch.poll(&mut context).is_ready()
    }

    #[test]
    fn batches_wait_for_room_in_their_order() {
        on_a_core(async {
            let (end, ended) = oneshot::channel();
            let mut first = pin!(run(KEYS_MAX / 2, ended));
            let mut large = pin!(run(10 * KEYS_MAX, async {}));
            let mut small = pin!(run(20, async {}));
            assert!(!is_done(first.as_mut()));
            assert!(!is_done(large.as_mut()) && !is_done(small.as_mut()));
            end.send(()).unwrap();
            assert!(is_done(first) && is_done(large) && is_done(small));
        });
    }

    #[test]
    fn a_blocked_batch_gives_its_room_back() {
        on_a_core(async {
            let (begin, begun) = oneshot::channel();
            runtime::spawn(run(KEYS_MAX, async {
                begin.send(()).unwrap();
                pending().await
            }));
            begun.await.unwrap();
            let next = runtime::timeout(Duration::from_secs(60), run(20, async {}));
            assert_eq!(next.await, Some(()));
        });
    }
}
