//! A model of the mailbox's wake-up protocol (`src/io/runtime/mailbox.rs`), run in every possible order.
//!
//! Senders send one message each; the receiver takes messages until it sleeps for good. A store
//! first goes to its thread's store buffer, and other threads see it any time later; a fence waits
//! for that. The queue and the waker are taken to be correct. Change this model with the protocol.

use std::collections::HashSet;

const SENDERS: usize = 3;

/// A step that is left out, to see that the model needs it.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Fault {
    SenderFence,
    ReceiverFence,
    SecondLook,
    Swap,
}

/// The next step of `try_send`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
enum Sender {
    #[default]
    Push,
    Fence,
    Load,
    Swap,
    Wake,
    Done,
}

/// The next step of `poll_recv`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
enum Receiver {
    #[default]
    Look,
    Register,
    Announce,
    Fence,
    LookAgain,
    Withdraw,
    Sleep,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct State {
    senders: [Sender; SENDERS],
    receiver: Receiver,
    /// The store buffers: each sender's message, and the receiver's stores to `waits`.
    pushing: [bool; SENDERS],
    storing: Vec<bool>,
    queued: usize,
    waits: bool,
    has_waker: bool,
    is_woken: bool,
    /// How often the receiver has said that it waits, and how often a sender has called its waker.
    announced: usize,
    wake_ups: usize,
}

impl State {
    fn sender_step(mut self, who: usize, fault: Option<Fault>) -> Option<Self> {
        use Sender::{Done, Fence, Load, Push, Swap, Wake};
        self.senders[who] = match self.senders[who] {
            Push => {
                self.pushing[who] = true;
                Fence
            }
            Fence if self.pushing[who] && fault != Some(Fault::SenderFence) => return None,
            Fence => Load,
            Load if self.waits => Swap,
            Load => Done,
            Swap => match std::mem::take(&mut self.waits) || fault == Some(Fault::Swap) {
                true => Wake,
                false => Done,
            },
            Wake => {
                self.is_woken |= std::mem::take(&mut self.has_waker);
                self.wake_ups += 1;
                Done
            }
            Done => return None,
        };
        Some(self)
    }

    fn receiver_step(mut self, fault: Option<Fault>) -> Option<Self> {
        use Receiver::{Announce, Fence, Look, LookAgain, Register, Sleep, Withdraw};
        self.receiver = match self.receiver {
            Look => match std::mem::take(&mut self.queued) {
                0 => Register,
                _ => Look,
            },
            Register => {
                self.has_waker = true;
                Announce
            }
            Announce => {
                self.storing.push(true);
                self.announced += 1;
                Fence
            }
            Fence if !self.storing.is_empty() && fault != Some(Fault::ReceiverFence) => {
                return None;
            }
            Fence if fault == Some(Fault::SecondLook) => Sleep,
            Fence => LookAgain,
            LookAgain => match std::mem::take(&mut self.queued) {
                0 => Sleep,
                _ => Withdraw,
            },
            Withdraw => {
                self.storing.push(false);
                Look
            }
            Sleep => std::mem::take(&mut self.is_woken).then_some(Look)?,
        };
        Some(self)
    }

    /// One thread takes a step, or one store becomes visible.
    fn successors(&self, fault: Option<Fault>) -> Vec<Self> {
        let mut all = Vec::from_iter(self.clone().receiver_step(fault));
        if !self.storing.is_empty() {
            let mut next = self.clone();
            next.waits = next.storing.remove(0);
            all.push(next);
        }
        for who in 0..SENDERS {
            all.extend(self.clone().sender_step(who, fault));
            if self.pushing[who] {
                let mut next = self.clone();
                next.pushing[who] = false;
                next.queued += 1;
                all.push(next);
            }
        }
        all
    }
}

/// A state in which the receiver sleeps for good beside a message, or was woken more often than it waited.
fn violation(fault: Option<Fault>) -> Option<State> {
    let (mut open, mut seen) = (vec![State::default()], HashSet::new());
    while let Some(state) = open.pop() {
        let next = state.successors(fault);
        if (next.is_empty() && state.queued > 0) || state.wake_ups > state.announced {
            return Some(state);
        }
        open.extend(next.into_iter().filter(|next| seen.insert(next.clone())));
    }
    None
}

#[test]
fn in_no_order_is_a_wake_up_lost_or_repeated() {
    assert_eq!(violation(None), None);
}

#[test]
fn each_step_of_the_protocol_is_needed() {
    for fault in [
        Fault::SenderFence,
        Fault::ReceiverFence,
        Fault::SecondLook,
        Fault::Swap,
    ] {
        assert!(violation(Some(fault)).is_some(), "without {fault:?}");
    }
}
