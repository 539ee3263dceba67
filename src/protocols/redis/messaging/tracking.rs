//! Client tracking for one connection: which of its reads are tracked, and what its own writes do.

use std::rc::Rc;

use super::Invalidator;
use super::audience::Audience;
use super::redirect::{Link, LinkState};
use super::script_reads::{Fingerprint, KeyUse, ScriptReads};
use crate::cluster::Prefixes;
use crate::cluster::tracking::ClientId;
use crate::commands::{Action, Command, Consistency, Outcome};
use crate::connected::Profile;
use crate::hash::KeyHash;
use crate::job::IfOverBudget;
use crate::keyspace::keys;
use crate::namespace::{Namespace, split};
use crate::redis::execution::{Job, Steps};
use crate::redis::reply::{Resp, push_invalidation};
use crate::server::pushes::Pushes;
use crate::telemetry::latency::Operation;

/// How many of a script's keys are read again in one step.
const READS_AT_ONCE: usize = 128;

/// Which reads are tracked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    All,
    /// Those after CLIENT CACHING YES.
    OptIn,
    /// All but those after CLIENT CACHING NO.
    OptOut,
    /// None: the client hears of all keys under its prefixes.
    Broadcast,
}

/// The state of a connection while tracking is on.
#[derive(Debug)]
pub struct Tracking {
    pub mode: Mode,
    /// NOLOOP: the client drops its copy of a key that it writes, and needs no invalidation.
    pub skips_own_writes: bool,
    /// Whether CLIENT CACHING has made an exception for the next command or transaction.
    pub has_exception: bool,
    /// Whether the reads of the running command or transaction are tracked.
    pub is_tracked: bool,
    /// The ID of the connection that gets the invalidations, which may be this one.
    pub redirect: Option<u64>,
    /// Set if that is another connection.
    pub link: Option<Rc<Link>>,
    /// Those of [`Mode::Broadcast`].
    pub prefixes: Prefixes,
    script_reads: ScriptReads,
    /// With NOLOOP: the keys whose tracking has ended because the running script may write them.
    suspended: Vec<Box<[u8]>>,
    id: ClientId,
    /// The ID of the connection.
    connection: u64,
    pushes: Rc<Pushes>,
    invalidator: Rc<Invalidator>,
}

impl Tracking {
    pub(super) fn new(
        invalidator: &Rc<Invalidator>,
        (pushes, profile, resp): (&Rc<Pushes>, &Rc<Profile>, Resp),
        redirect: Option<(u64, &str)>,
    ) -> Self {
        let (id, link) = match redirect {
            Some((target, user)) if target != profile.id => {
                let (id, link) = invalidator.link(target, user);
                link.add_reader(pushes, resp);
                (id, Some(link))
            }
            _ => (
                invalidator.add(pushes, redirect.map(|_| Rc::clone(profile))),
                None,
            ),
        };
        Self {
            mode: Mode::All,
            skips_own_writes: false,
            has_exception: false,
            is_tracked: false,
            redirect: redirect.map(|(target, _)| target),
            link,
            prefixes: Prefixes::default(),
            script_reads: ScriptReads::enabled(),
            suspended: Vec::new(),
            id,
            connection: profile.id,
            pushes: Rc::clone(pushes),
            invalidator: Rc::clone(invalidator),
        }
    }

    pub(super) fn follow(&mut self, prefixes: Prefixes, audience: &Rc<Audience>) {
        self.prefixes = prefixes.clone();
        (self.invalidator).follow((self.id, self.connection), prefixes, audience);
    }

    pub fn has_lost_target(&self) -> bool {
        self.link.as_ref().is_some_and(|link| link.has_ended())
    }

    /// Whether its target was not found, so that it has never been on.
    #[inline]
    pub fn was_refused(&self) -> bool {
        (self.link.as_ref()).is_some_and(|link| link.state.get() == LinkState::Refused)
    }

    /// Memory use in bytes. The invalidator has the prefixes too.
    pub fn held(&self) -> usize {
        2 * self.prefixes.iter().map(<[u8]>::len).sum::<usize>()
    }

    /// Begins a command or a transaction, which uses up the exception.
    pub fn begin(&mut self) {
        let has_exception = std::mem::take(&mut self.has_exception);
        self.is_tracked = match self.mode {
            Mode::All => true,
            Mode::OptIn => has_exception,
            Mode::OptOut => !has_exception,
            Mode::Broadcast => false,
        };
    }

    /// Must come before the read, and no push may be taken until its reply has its place.
    pub fn will_read(&self, database: &Namespace, key: &[u8]) {
        if self.is_tracked
            && let Ok(stored) = keys::stored(database, key)
        {
            self.invalidator.track(KeyHash::of(&stored), key, self.id);
        }
    }

    /// Invalidates a key ahead of the reply to the client's own write, so that it reads what it has
    /// written. `is_certain` if the write changes the key unless it fails.
    pub fn will_write(
        &self,
        database: &Namespace,
        key: &[u8],
        is_certain: bool,
        out: &mut Vec<u8>,
    ) {
        // A client whose write changes nothing may keep its copy, and must hear of other writes.
        // A target is told by the owners' reports.
        let may_untrack = match self.skips_own_writes {
            true => is_certain,
            false => self.redirect.is_none(),
        };
        if may_untrack
            && let Ok(stored) = keys::stored(database, key)
            && self.invalidator.untrack(KeyHash::of(&stored), key, self.id)
            && !self.skips_own_writes
        {
            push_invalidation(out, key);
        }
    }

    /// Called for each declared key of a script that may write. Its own write must not invalidate
    /// what it reads afterwards.
    pub fn suspend(&mut self, database: &Namespace, key: &[u8]) {
        if self.is_tracked
            && let Ok(stored) = keys::stored(database, key)
            && self.invalidator.untrack(KeyHash::of(&stored), key, self.id)
        {
            self.suspended.push(stored.into());
        }
    }

    /// Where the scripts of the running command or transaction note their keys.
    pub fn script_reads(&self) -> Option<ScriptReads> {
        self.is_tracked.then(|| self.script_reads.clone())
    }

    pub fn has_script_reads(&self) -> bool {
        !self.suspended.is_empty() || !self.script_reads.is_empty()
    }

    /// Follows the reply of a script. Returns the job that tracks its reads, if any are left.
    pub fn track_script_reads(&mut self) -> Option<Job> {
        let mut uses = self.script_reads.take();
        for key in std::mem::take(&mut self.suspended) {
            // The client still has its older copy, and may have missed a write.
            if !uses.get(&key).is_some_and(|it| it.is_written) {
                uses.remove(&key);
                self.invalidator.invalidate(split(&key).1, self.id);
            }
        }
        let mut reads = Verification {
            keys: Vec::new(),
            has_written: false,
            client: self.id,
            invalidator: Rc::clone(&self.invalidator),
        };
        let is_read = |(stored, used): &(Box<[u8]>, KeyUse)| used.is_read && keys::is_valid(stored);
        for (stored, used) in uses.into_iter().filter(is_read) {
            let (hash, key) = (KeyHash::of(&stored), split(&stored).1);
            if self.invalidator.untrack(hash, key, self.id) {
                // It has been tracked since before the script.
                self.invalidator.track(hash, key, self.id);
            } else if let Some(seen) = used.seen {
                reads.has_written |= used.is_written;
                reads.keys.push((stored, seen));
            } else if !(used.is_written && self.skips_own_writes) {
                self.invalidator.invalidate(key, self.id);
            }
        }
        (!reads.keys.is_empty())
            .then(|| Job::new(Operation::Get, 0, async move |steps| reads.run(steps).await))
    }

    /// See [`Invalidator::catch_up`].
    pub fn catch_up(&self) {
        self.invalidator.catch_up();
    }
}

/// Tracks the keys that a script has read, and invalidates those that have changed since.
struct Verification {
    /// In stored form.
    keys: Vec<(Box<[u8]>, Fingerprint)>,
    has_written: bool,
    client: ClientId,
    invalidator: Rc<Invalidator>,
}

impl Verification {
    async fn run(&self, steps: &mut Steps<'_>) {
        steps.operation = None;
        if self.has_written {
            steps.core.poll_changes().await;
        }
        for keys in self.keys.chunks(READS_AT_ONCE) {
            let fanout = steps.fanout();
            let asked = Vec::from_iter(keys.iter().map(|(stored, _)| {
                let read = Command::new(stored, Action::Get, Consistency::Quorum);
                self.invalidator
                    .track(read.hash, split(stored).1, self.client);
                (read.hash, fanout.ask(read))
            }));
            steps.run(IfOverBudget::Fail).await;
            for ((stored, seen), (hash, asked)) in keys.iter().zip(asked) {
                let key = split(stored).1;
                let is_same = match steps.outcome(asked) {
                    Outcome::Found(found) => Fingerprint::of(Some(found.present())) == *seen,
                    Outcome::Missing => Fingerprint::of(None) == *seen,
                    _ => false,
                };
                if !is_same && self.invalidator.untrack(hash, key, self.client) {
                    self.invalidator.invalidate(key, self.client);
                }
            }
        }
    }
}

impl Drop for Tracking {
    fn drop(&mut self) {
        self.invalidator.remove(self.id, self.connection);
        if let Some(link) = &self.link {
            link.remove_reader(&self.pushes);
        }
    }
}
