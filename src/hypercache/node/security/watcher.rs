//! Replaces the current [`Security`] when its files or the OIDC keys change.
//!
//! It compares contents instead of timestamps, so it detects both a kubelet's file swap and an
//! in-place edit. SIGHUP triggers an immediate check.
//!
//! A read during an update may see a partial file, or an old certificate with a new key. A change
//! therefore takes effect only after two identical reads, [`READ_AGAIN`] apart.

use std::io;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use super::loader::Files;
use super::{Loaded, Security};
use crate::auth::oidc::fetch::Handle;
use crate::auth::oidc::{self, Fetcher, KeySet};
use crate::auth::{Identity, Outcome};
use crate::node::LocalNode;
use crate::node::messages::{ControlMessage, CoreMessage};
use crate::node::newest::Newest;
use crate::node::verifying::TokenVerifier;
use crate::runtime::wall_time;

/// A refused identity token is not verified again for this long. After that it may have become
/// valid, or its key known.
const REFUSED_TOKEN_S: u64 = 2;
/// How soon to try again to tell a thread whose mailbox was full.
const TELL_AGAIN: Duration = Duration::from_millis(10);
/// How soon changed files are read again before they count.
const READ_AGAIN: Duration = Duration::from_millis(50);

/// Changed files that are not in use.
enum Changed {
    /// Read once so far.
    Once(Files),
    /// Read twice, and refused.
    Broken(Files),
}

pub enum Wake {
    Read,
    /// Use these keys of the issuer. The number is that of the fetcher.
    Keys(u64, Arc<KeySet>),
}

pub struct Watcher {
    node: Arc<LocalNode>,
    loaded: Loaded,
    /// The cores, then the control thread.
    threads: Newest,
    changed: Option<Changed>,
    unreadable: Option<String>,
    fetcher: Option<Fetcher>,
    fetchers: u64,
    wake: mpsc::Sender<Wake>,
}

impl Watcher {
    /// Starts the thread, which runs as long as the process, and returns what wakes it.
    pub fn start(loaded: Loaded, node: Arc<LocalNode>) -> io::Result<mpsc::Sender<Wake>> {
        let (wake, woken) = mpsc::channel();
        let mut watcher = Self {
            threads: Newest::new(node.mailboxes.len() + 1, 1),
            node,
            loaded,
            changed: None,
            unreadable: None,
            fetcher: None,
            fetchers: 0,
            wake: wake.clone(),
        };
        watcher.check_certificates();
        watcher.start_fetcher()?;
        thread::Builder::new()
            .name("security".to_owned())
            .spawn(move || watcher.run(&woken))?;
        Ok(wake)
    }

    fn run(mut self, woken: &Receiver<Wake>) {
        loop {
            let wake = match woken.recv_timeout(self.pause()) {
                Ok(wake) => wake,
                Err(RecvTimeoutError::Timeout) => Wake::Read,
                Err(RecvTimeoutError::Disconnected) => return,
            };
            let turn = AssertUnwindSafe(|| self.turn(wake));
            if std::panic::catch_unwind(turn).is_err() {
                tracing::error!("reloading credentials panicked: trying again");
            }
        }
    }

    /// How long to wait for a wake-up.
    fn pause(&self) -> Duration {
        let interval = self.loaded.loader.settings.reload_interval;
        if !self.threads.is_told() {
            interval.min(TELL_AGAIN)
        } else if matches!(self.changed, Some(Changed::Once(_))) {
            interval.min(READ_AGAIN)
        } else {
            interval
        }
    }

    fn turn(&mut self, wake: Wake) {
        match wake {
            Wake::Read => self.check_files(),
            Wake::Keys(fetcher, keys) if fetcher == self.fetchers => self.use_keys(keys),
            // Of a fetcher that has been replaced.
            Wake::Keys(..) => {}
        }
        self.tell_threads();
    }

    fn check_files(&mut self) {
        let files = match self.loaded.loader.read() {
            Ok(files) => files,
            Err(error) => {
                if self.unreadable.as_ref() != Some(&error) {
                    self.report(&error);
                    self.unreadable = Some(error);
                }
                return;
            }
        };
        self.unreadable = None;
        if files == self.loaded.files {
            self.changed = None;
            self.node.security_counters.reload_failing.set(0);
            return;
        }
        match self.changed.take() {
            Some(Changed::Once(before)) if before == files => self.load(files),
            Some(Changed::Broken(before)) if before == files => {
                self.changed = Some(Changed::Broken(before));
            }
            _ => self.changed = Some(Changed::Once(files)),
        }
    }

    fn load(&mut self, files: Files) {
        let former = (&self.loaded.files, &*self.loaded.security);
        match self.loaded.loader.build(&files, Some(former)) {
            Ok(security) => {
                let number = security.number;
                tracing::info!(number, "credentials reloaded");
                for warning in &security.warnings {
                    tracing::warn!("{warning}");
                }
                self.node.security_counters.reloads.count();
                self.node.security_counters.reload_failing.set(0);
                let former = std::mem::replace(&mut self.loaded.files, files);
                self.put_in_force(security);
                self.check_certificates();
                self.follow_authorities(&former);
            }
            Err(error) => {
                self.report(&error);
                self.changed = Some(Changed::Broken(files));
            }
        }
    }

    fn report(&self, error: &str) {
        tracing::error!(
            error,
            "failed to reload credentials: the old ones stay in use"
        );
        self.node.security_counters.reload_failures.count();
        self.node.security_counters.reload_failing.set(1);
    }

    fn put_in_force(&mut self, security: Security) {
        self.loaded.security = Arc::new(security);
        self.threads.replaced();
    }

    fn tell_threads(&mut self) {
        let (node, security) = (&self.node, &self.loaded.security);
        self.threads.tell(|thread, waiting| {
            let security = Arc::clone(security);
            match node.mailboxes.get(thread) {
                Some(core) => core
                    .try_send(CoreMessage::Security(security, waiting))
                    .is_ok(),
                None => {
                    let message = ControlMessage::Security(security, waiting);
                    node.control.try_send(message).is_ok()
                }
            }
        });
    }

    /// Publishes when certificates expire, and warns if one has.
    fn check_certificates(&self) {
        let Some(end_s) = self.loaded.security.certificates_end_s() else {
            return;
        };
        let end_s = u64::try_from(end_s).unwrap_or(0);
        self.node.security_counters.certificate_expires_s.set(end_s);
        if end_s <= wall_time().0 / 1000 {
            tracing::warn!(end_s, "a certificate of this node has expired");
        }
    }

    /// Starts to fetch the issuer's keys, if there is one, with the files in use.
    fn start_fetcher(&mut self) -> io::Result<()> {
        self.fetcher = None;
        let Some(config) = self.loaded.loader.oidc(&self.loaded.files) else {
            return Ok(());
        };
        let config = oidc::Config {
            proxy: oidc::HttpsProxy::from_env(),
            ..config
        };
        self.fetchers += 1;
        let (wake, number) = (self.wake.clone(), self.fetchers);
        let fetcher = Fetcher::start(&config, &self.node.security_counters, move |keys| {
            let _ = wake.send(Wake::Keys(number, keys));
        });
        self.fetcher = Some(fetcher.map_err(io::Error::other)?);
        Ok(())
    }

    /// Replaces the fetcher if the issuer's CA has changed.
    fn follow_authorities(&mut self, former: &Files) {
        let Some(ca) = &self.loaded.loader.settings.oidc_ca else {
            return;
        };
        if former.of(ca) != self.loaded.files.of(ca)
            && let Err(error) = self.start_fetcher()
        {
            tracing::error!(%error, "the OIDC key refresh thread has stopped");
        }
    }

    fn use_keys(&mut self, keys: Arc<KeySet>) {
        let config = self.loaded.loader.oidc(&self.loaded.files);
        let (Some(config), Some(fetcher)) = (config, &self.fetcher) else {
            return;
        };
        let verifier = token_verifier(config, keys, fetcher.handle());
        let security = &self.loaded.security;
        self.put_in_force(Security {
            number: security.number + 1,
            token_verifier: Some(verifier),
            ..Security::clone(security)
        });
    }
}

/// Verifies identity tokens, and asks for the issuer's keys again when that could help.
fn token_verifier(config: oidc::Config, keys: Arc<KeySet>, issuer: Handle) -> TokenVerifier {
    Arc::new(move |token| {
        let now_s = wall_time().0 / 1000;
        match oidc::verify(&keys, &config, token, now_s) {
            Ok(verified) => {
                let (id, scopes) = (verified.id, verified.scopes);
                let identity = Arc::new(Identity::new(id, scopes));
                Outcome::Granted(identity, verified.expires_at_unix_s)
            }
            Err(refusal) => {
                if refusal.refetch_may_help() {
                    issuer.ask();
                }
                tracing::debug!(%refusal, "an identity token was refused");
                Outcome::Refused(now_s + REFUSED_TOKEN_S)
            }
        }
    })
}
