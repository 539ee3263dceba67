//! Verifies passwords and identity tokens, on threads of their own.
//!
//! A bcrypt hash takes tens of milliseconds and a signature tens of microseconds: neither
//! is computed on a data core. One thread verifies passwords, another one identity tokens, so
//! that a storm of logins delays no token. They have a lower priority than the cores, which
//! share their CPUs.
//!
//! **Overload.** Each thread has a bounded queue, and rejects the excess as busy. A keyed hash
//! spreads all user names, real or not, over [`LANES`], and each core allows [`PER_LANE_MAX`]
//! concurrent checks per lane. A brute-force attack on one user therefore blocks few others and
//! does not reveal which names exist. Connections with the same credentials share one check.
//!
//! Each core and the thread cache correct passwords under a keyed hash, and the thread starts over
//! at [`KNOWN_MAX`] entries. A password stays valid for the bcrypt hash it matched, so known users
//! skip the queue even after a reload.

use std::cell::{Cell, RefCell};
use std::collections::{HashMap, HashSet};
use std::future::poll_fn;
use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Poll, Waker};
use std::thread;

use crossbeam_channel::{Receiver, Sender, bounded};

use crate::auth::secret::Mac;
use crate::auth::{Authenticator, Caller, Check, Login, Outcome};
use crate::runtime::oneshot;
use crate::telemetry::counters::SecurityCounters;

/// Passwords waiting for their thread: some seconds of its work.
const PASSWORDS_MAX: usize = 64;
/// Identity tokens waiting for theirs.
const TOKENS_MAX: usize = 1024;
/// User names are spread over so many lanes.
const LANES: usize = 64;
/// Passwords of one lane that a core has verified at once.
const PER_LANE_MAX: u8 = 2;
/// Right passwords that are remembered.
const KNOWN_MAX: usize = 4096;
const NICENESS: i32 = 10;

/// Returns whose identity token it is.
pub type TokenVerifier = Arc<dyn Fn(&str) -> Outcome + Send + Sync>;

/// A login, what its password is remembered by if it is right, and where to answer.
type Password = (Login, Mac, oneshot::Sender<Outcome>);
type Token = (String, TokenVerifier, oneshot::Sender<Outcome>);

/// The queues of both threads.
#[derive(Clone)]
pub struct Verifiers {
    passwords: Sender<Password>,
    tokens: Sender<Token>,
}

impl Verifiers {
    /// The threads end with the last handle.
    pub fn start(counters: &Arc<SecurityCounters>) -> io::Result<Self> {
        let (passwords, password_queue) = bounded(PASSWORDS_MAX);
        let (tokens, token_queue) = bounded(TOKENS_MAX);
        let counted = Arc::clone(counters);
        thread::Builder::new()
            .name("passwords".to_owned())
            .spawn(move || verify_passwords(&password_queue, &counted))?;
        let counted = Arc::clone(counters);
        thread::Builder::new()
            .name("tokens".to_owned())
            .spawn(move || verify_tokens(&token_queue, &counted))?;
        Ok(Self { passwords, tokens })
    }
}

fn remember(known: &mut HashSet<Mac>, password: Mac) {
    if known.len() >= KNOWN_MAX {
        known.clear();
    }
    known.insert(password);
}

fn verify_passwords(queue: &Receiver<Password>, counters: &SecurityCounters) {
    lower_priority();
    let mut known = HashSet::new();
    for (login, mac, reply) in queue {
        let right = known.contains(&mac) || is_right(&login, counters);
        let outcome = match login.identity {
            Some(identity) if right => {
                remember(&mut known, mac);
                Outcome::Granted(identity, u64::MAX)
            }
            _ => {
                counters.verifications_failed.count();
                Outcome::Refused(u64::MAX)
            }
        };
        let _ = reply.send(outcome);
    }
}

fn is_right(login: &Login, counters: &SecurityCounters) -> bool {
    counters.passwords_verified.count();
    // bcrypt would cut a password after 72 bytes: a longer one is an error, and never right.
    let verify = || bcrypt::non_truncating_verify(&login.password, &login.hash);
    matches!(catch_panic(verify), Some(Ok(true)))
}

fn verify_tokens(queue: &Receiver<Token>, counters: &SecurityCounters) {
    lower_priority();
    for (token, verifier, reply) in queue {
        counters.tokens_verified.count();
        let outcome = catch_panic(|| verifier(&token));
        let outcome = outcome.unwrap_or(Outcome::Refused(u64::MAX));
        if matches!(outcome, Outcome::Refused(_)) {
            counters.verifications_failed.count();
        }
        let _ = reply.send(outcome);
    }
}

/// `None` when `verify` panics: the thread goes on with the next credentials.
fn catch_panic<T>(verify: impl FnOnce() -> T) -> Option<T> {
    std::panic::catch_unwind(std::panic::AssertUnwindSafe(verify))
        .inspect_err(|_| tracing::error!("verifying credentials panicked: they are refused"))
        .ok()
}

/// Where this is not allowed, the priority stays as it is.
fn lower_priority() {
    let _ = rustix::process::nice(NICENESS);
}

/// A verification in progress, for all connections that wait for it.
#[derive(Default)]
struct Pending {
    outcome: RefCell<Option<Outcome>>,
    waiting: RefCell<Vec<Waker>>,
}

impl Pending {
    async fn outcome(&self) -> Outcome {
        poll_fn(|context| match &*self.outcome.borrow() {
            Some(outcome) => Poll::Ready(outcome.clone()),
            None => {
                self.waiting.borrow_mut().push(context.waker().clone());
                Poll::Pending
            }
        })
        .await
    }

    fn finish(&self, outcome: Outcome) {
        *self.outcome.borrow_mut() = Some(outcome);
        for waker in self.waiting.borrow_mut().drain(..) {
            waker.wake();
        }
    }
}

pub struct Verifying {
    verifiers: Verifiers,
    /// By the policy's number and the credentials.
    pending: RefCell<HashMap<(u64, Mac), Rc<Pending>>>,
    /// How many of them are passwords, by lane.
    per_lane: [Cell<u8>; LANES],
    right: RefCell<HashSet<Mac>>,
}

impl Verifying {
    pub fn new(verifiers: Verifiers) -> Self {
        Self {
            verifiers,
            pending: RefCell::default(),
            per_lane: [const { Cell::new(0) }; LANES],
            right: RefCell::default(),
        }
    }

    /// Verifies credentials and has the authenticator remember whose they are. Without a
    /// `token_verifier`, because the issuer's keys have yet to come, identity tokens are refused as
    /// busy.
    pub async fn verify(
        &self,
        authenticator: &Authenticator,
        caller: &Caller,
        token_verifier: Option<TokenVerifier>,
        authorization: &[u8],
    ) {
        let number = authenticator.number();
        let (mac, check) = authenticator.check(authorization);
        let waits_for = self.pending.borrow().get(&(number, mac)).cloned();
        let outcome = match (waits_for, check) {
            (Some(pending), _) => pending.outcome().await,
            (None, Some(check)) => {
                let pending = Rc::new(Pending::default());
                let key = (number, mac);
                let others = Rc::clone(&pending);
                self.pending.borrow_mut().insert(key, others);
                let outcome = match check {
                    Check::Password(login) => self.verify_password(authenticator, login).await,
                    Check::Token(token) => self.verify_token(token, token_verifier).await,
                };
                self.pending.borrow_mut().remove(&key);
                pending.finish(outcome.clone());
                outcome
            }
            (None, None) => Outcome::Refused(u64::MAX),
        };
        authenticator.note(caller, number, mac, outcome);
    }

    async fn verify_token(&self, token: String, verifier: Option<TokenVerifier>) -> Outcome {
        let Some(verifier) = verifier else {
            return Outcome::Busy;
        };
        let (reply, outcome) = oneshot::channel();
        match self.verifiers.tokens.try_send((token, verifier, reply)) {
            Ok(()) => outcome.await.unwrap_or(Outcome::Busy),
            Err(_) => Outcome::Busy,
        }
    }

    async fn verify_password(&self, authenticator: &Authenticator, login: Login) -> Outcome {
        let policy = authenticator.policy();
        // The hash has no byte 0, so the two cannot be taken for another pair.
        let mac = policy.mac(&[login.hash.as_bytes(), b"\0", &login.password].concat());
        if let Some(identity) = &login.identity
            && self.right.borrow().contains(&mac)
        {
            return Outcome::Granted(Arc::clone(identity), u64::MAX);
        }
        let in_lane = &self.per_lane[policy.mac(login.username.as_bytes()).lane(LANES)];
        let (reply, outcome) = oneshot::channel();
        let queue = &self.verifiers.passwords;
        if in_lane.get() >= PER_LANE_MAX || queue.try_send((login, mac, reply)).is_err() {
            return Outcome::Busy;
        }
        in_lane.set(in_lane.get() + 1);
        let outcome = outcome.await.unwrap_or(Outcome::Busy);
        in_lane.set(in_lane.get() - 1);
        if matches!(outcome, Outcome::Granted(..)) {
            remember(&mut self.right.borrow_mut(), mac);
        }
        outcome
    }
}
