//! The thread that keeps an issuer's keys fresh.
//!
//! On the [`Refresh`] schedule, it fetches the discovery document and then the key set, and
//! publishes the set if it changed. [`Handle::ask`] only sets a flag and never blocks.
//!
//! The issuer may be slow, down or hostile, so each fetch has a timeout and a size limit. Cached
//! keys stay in use after a failure. Failures are counted, and logged when their kind changes.

use std::io;
use std::mem;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, Thread};
use std::time::{Duration, Instant};

use ureq::Agent;
use ureq::http::header::ACCEPT;

use super::Config;
use super::discovery::{self, Discovery, DiscoveryError};
use super::issuer::{Issuer, Scheme};
use super::keys::{self, KeySet, KeysError};
use super::refresh::Refresh;
use crate::clock::SteadyMs;
use crate::runtime;
use crate::telemetry::counters::SecurityCounters;
use crate::tls::blocking;

/// The running thread. Dropping this ends it without waiting: the keys of a fetch in flight are not published.
#[derive(Debug)]
pub struct Fetcher(Handle);

impl Fetcher {
    /// Starts it. `publish` is called on its thread with the first set of keys, and with
    /// each that differs from the one before.
    pub fn start(
        config: &Config,
        counters: &Arc<SecurityCounters>,
        publish: impl FnMut(Arc<KeySet>) + Send + 'static,
    ) -> Result<Self, StartError> {
        let client = blocking::client(config.ca_pem.as_deref()).ok_or(StartError::Authorities)?;
        let agent = client
            .https_only(config.issuer.scheme() == Scheme::Https)
            .timeout_resolve(Some(config.connect_timeout))
            .timeout_connect(Some(config.connect_timeout))
            .timeout_global(Some(config.fetch_timeout))
            // Between fetches any connection would go stale.
            .max_idle_connections(0)
            .user_agent(concat!("hypercache/", env!("CARGO_PKG_VERSION")))
            .build()
            .new_agent();
        let shared = Arc::new(Shared::default());
        let worker = Worker {
            issuer: config.issuer.clone(),
            agent,
            publish,
            keys: None,
            shared: Arc::clone(&shared),
            counters: Arc::clone(counters),
            refresh: Refresh::new(
                u64::try_from(config.refresh_interval.as_millis()).unwrap_or(u64::MAX),
                SteadyMs(0),
            ),
            started: Instant::now(),
            logged: None,
        };
        let thread = thread::Builder::new()
            .name("oidc".to_owned())
            .spawn(|| worker.run())
            .map_err(StartError::Thread)?;
        let thread = thread.thread().clone();
        Ok(Self(Handle { shared, thread }))
    }

    pub fn handle(&self) -> Handle {
        self.0.clone()
    }
}

impl Drop for Fetcher {
    fn drop(&mut self) {
        self.0.shared.ended.store(true, Ordering::Release);
        self.0.thread.unpark();
    }
}

/// Why it cannot be started.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error("not certificates in PEM")]
    Authorities,
    #[error("no thread to fetch keys on: {0}")]
    Thread(io::Error),
}

/// Asks for fetches. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Handle {
    shared: Arc<Shared>,
    thread: Thread,
}

impl Handle {
    /// Asks for a fetch because a token has an unknown key. Never blocks, and costs a load while an
    /// earlier request waits. [`Refresh`] limits how many fetches this causes.
    pub fn ask(&self) {
        let asked = &self.shared.asked;
        if !asked.load(Ordering::Relaxed) && !asked.swap(true, Ordering::AcqRel) {
            self.thread.unpark();
        }
    }
}

/// What the thread and the handles share.
#[derive(Debug, Default)]
struct Shared {
    /// Set to ask for a fetch, cleared when one begins.
    asked: AtomicBool,
    ended: AtomicBool,
}

/// What the thread owns.
struct Worker<P> {
    issuer: Issuer,
    agent: Agent,
    publish: P,
    /// Those that were published last.
    keys: Option<Arc<KeySet>>,
    shared: Arc<Shared>,
    counters: Arc<SecurityCounters>,
    refresh: Refresh,
    started: Instant,
    /// The failure that was logged, while it lasts.
    logged: Option<FetchError>,
}

impl<P: FnMut(Arc<KeySet>)> Worker<P> {
    fn run(mut self) {
        while !self.has_ended() {
            if self.shared.asked.load(Ordering::Acquire) {
                self.refresh.ask();
            }
            let now = self.now();
            let wait_ms = self.refresh.due().since(now);
            if wait_ms > 0 {
                // Ends early when someone asks, and may for no reason.
                thread::park_timeout(Duration::from_millis(wait_ms));
            } else {
                self.shared.asked.store(false, Ordering::Release);
                self.refresh.begin(now);
                self.fetch();
            }
        }
    }

    fn fetch(&mut self) {
        // A library that panics must not take the thread with it: there would be no
        // more keys, and nobody would see it.
        let found =
            catch_unwind(AssertUnwindSafe(|| self.download())).unwrap_or(Err(FetchError::Crash));
        if self.has_ended() {
            return;
        }
        match found {
            Ok(keys) => self.succeeded(keys),
            Err(error) => self.failed(error),
        }
        // Last, so that all the fetch has led to can be seen once the count has changed.
        self.counters.oidc_fetches.count();
    }

    fn succeeded(&mut self, keys: KeySet) {
        self.refresh.succeed(self.now());
        let now_s = runtime::wall_time().0 / 1000;
        self.counters.oidc_fetched_s.set(now_s);
        let issuer = self.issuer.as_str();
        if self.logged.take().is_some() {
            tracing::info!(issuer, "fetching OIDC keys works again");
        }
        if self.keys.as_deref() == Some(&keys) {
            return;
        }
        let (count, skipped) = (keys.len(), keys.skipped());
        if keys.is_empty() {
            tracing::warn!(
                issuer,
                skipped,
                "the OIDC issuer has no usable keys: rejecting all identity tokens"
            );
        } else {
            tracing::info!(issuer, keys = count, skipped, "OIDC keys loaded");
        }
        let keys = Arc::new(keys);
        self.keys = Some(Arc::clone(&keys));
        self.counters.oidc_keys.set(count as u64);
        // Requests until now came from cores that did not know these keys.
        self.shared.asked.store(false, Ordering::Release);
        (self.publish)(keys);
    }

    fn failed(&mut self, error: FetchError) {
        self.refresh.fail(self.now(), runtime::random());
        self.counters.oidc_fetch_failures.count();
        let logged = self.logged.as_ref().map(mem::discriminant);
        if logged == Some(mem::discriminant(&error)) {
            return;
        }
        tracing::warn!(
            issuer = self.issuer.as_str(),
            error = %error,
            keys = self.keys.as_ref().map_or(0, |keys| keys.len()),
            "failed to fetch OIDC keys: cached keys stay in use"
        );
        self.logged = Some(error);
    }

    fn now(&self) -> SteadyMs {
        SteadyMs(u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX))
    }

    fn has_ended(&self) -> bool {
        self.shared.ended.load(Ordering::Acquire)
    }

    fn download(&self) -> Result<KeySet, FetchError> {
        let url = self.issuer.discovery_url();
        let document = self.document(&url, discovery::DOCUMENT_BYTES_MAX)?;
        let found = Discovery::parse(&document, &self.issuer).map_err(FetchError::Discovery)?;
        let document = self.document(&found.jwks_uri, keys::DOCUMENT_BYTES_MAX)?;
        KeySet::parse(&document).map_err(FetchError::Keys)
    }

    fn document(&self, url: &str, bytes_max: u64) -> Result<Vec<u8>, FetchError> {
        let failed = |error| FetchError::of(url, error);
        let request = self.agent.get(url).header(ACCEPT, "application/json");
        let mut answer = request.call().map_err(failed)?;
        if answer.status() != 200 {
            return Err(FetchError::Status(url.to_owned(), answer.status().as_u16()));
        }
        let body = answer.body_mut().with_config().limit(bytes_max);
        body.read_to_vec().map_err(failed)
    }
}

/// Why keys could not be fetched, with the URL of the document concerned.
#[derive(Debug, thiserror::Error)]
enum FetchError {
    #[error("{0}: {1}")]
    Unreachable(String, ureq::Error),
    #[error("{0}: timed out")]
    Slow(String),
    #[error("{0}: TLS: {1}")]
    Tls(String, String),
    #[error("{0}: answers {1}")]
    Status(String, u16),
    #[error("{0}: the response is too large")]
    TooLarge(String),
    #[error("discovery document: {0}")]
    Discovery(DiscoveryError),
    #[error("key set: {0}")]
    Keys(KeysError),
    #[error("the fetch crashed")]
    Crash,
}

impl FetchError {
    fn of(url: &str, error: ureq::Error) -> Self {
        let url = url.to_owned();
        if let Some(why) = blocking::tls_failure(&error) {
            return Self::Tls(url, why);
        }
        match error {
            ureq::Error::Timeout(_) => Self::Slow(url),
            ureq::Error::BodyExceedsLimit(_) | ureq::Error::LargeResponseHeader(..) => {
                Self::TooLarge(url)
            }
            error => Self::Unreachable(url, error),
        }
    }
}
