//! The thread that keeps an issuer's keys fresh.
//!
//! On the [`Refresh`] schedule, it fetches the discovery document and then the key set, and
//! publishes the set if it changed. [`Handle::ask`] only sets a flag and never blocks.
//!
//! The issuer may be slow, down or hostile, so each fetch has a timeout and a size limit. Cached
//! keys stay in use after a failure. Failures are counted, and logged when their kind changes.

use std::fs::File;
use std::io::{self, Read};
use std::mem;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, Thread};
use std::time::{Duration, Instant};

use ureq::http::HeaderValue;
use ureq::http::header::{ACCEPT, AUTHORIZATION};
use ureq::{Agent, Proxy};

use super::Config;
use super::discovery::{self, Discovery, DiscoveryError};
use super::issuer::Scheme;
use super::keys::{self, KeySet, KeysError};
use super::refresh::Refresh;
use super::token::TOKEN_BYTES_MAX;
use crate::clock::SteadyMs;
use crate::http_client;
use crate::runtime;
use crate::telemetry::counters::SecurityCounters;

/// Kubernetes serves its keys only as the first (RFC 7517, section 8.5).
const KEYS_TYPES: &str = "application/jwk-set+json, application/json";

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
        let client =
            http_client::client(config.ca_pem.as_deref()).ok_or(StartError::Authorities)?;
        let agent = client
            .https_only(config.scheme() == Scheme::Https)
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
            config: config.clone(),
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
    #[error("expected certificates in PEM format")]
    Authorities,
    #[error("cannot start the thread that fetches keys: {0}")]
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
    config: Config,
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
        let issuer = self.config.issuer.as_str();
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
            issuer = self.config.issuer.as_str(),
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
        let url = match &self.config.jwks_url {
            Some(url) => url.clone(),
            None => self.discover()?.jwks_uri,
        };
        let document = self.document(&url, KEYS_TYPES, keys::DOCUMENT_BYTES_MAX)?;
        KeySet::parse(&document).map_err(FetchError::Keys)
    }

    fn discover(&self) -> Result<Discovery, FetchError> {
        let issuer = &self.config.issuer;
        let url = issuer.discovery_url();
        let document = self.document(&url, "application/json", discovery::DOCUMENT_BYTES_MAX)?;
        Discovery::parse(&document, issuer).map_err(FetchError::Discovery)
    }

    fn document(&self, url: &str, types: &str, bytes_max: u64) -> Result<Vec<u8>, FetchError> {
        let get = |proxy| self.get(url, types, bytes_max, proxy);
        let Some(proxy) = self.config.proxy.as_ref().and_then(|it| it.for_url(url)) else {
            return get(None);
        };
        // Platforms set HTTPS_PROXY for every process, also where the proxy does not reach the issuer.
        get(Some(proxy))
            .or_else(|error| get(None).map_err(|_| FetchError::Proxied(Box::new(error))))
    }

    fn get(
        &self,
        url: &str,
        types: &str,
        bytes_max: u64,
        proxy: Option<&Proxy>,
    ) -> Result<Vec<u8>, FetchError> {
        let failed = |error| FetchError::of(url, error);
        let mut request = self.agent.get(url).header(ACCEPT, types);
        if let Some(path) = &self.config.token_file {
            request = request.header(AUTHORIZATION, bearer(path).map_err(FetchError::TokenFile)?);
        }
        let request = request.config().proxy(proxy.cloned()).build();
        let mut answer = request.call().map_err(failed)?;
        match answer.status().as_u16() {
            200 => {}
            status @ (401 | 403) => return Err(FetchError::Denied(url.to_owned(), status)),
            status => return Err(FetchError::Status(url.to_owned(), status)),
        }
        let body = answer.body_mut().with_config().limit(bytes_max);
        body.read_to_vec().map_err(failed)
    }
}

/// The `Authorization` header for the token in a file.
pub fn bearer(path: &Path) -> io::Result<HeaderValue> {
    let mut text = String::new();
    let file = File::open(path)?;
    file.take(TOKEN_BYTES_MAX as u64 + 1)
        .read_to_string(&mut text)?;
    let token = text.trim();
    let fits = !token.is_empty() && text.len() <= TOKEN_BYTES_MAX;
    let header = HeaderValue::from_str(&format!("Bearer {token}")).ok();
    let mut header = header
        .filter(|_| fits)
        .ok_or_else(|| io::Error::other("expected one token"))?;
    header.set_sensitive(true);
    Ok(header)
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
    #[error("{0}: HTTP status {1}")]
    Status(String, u16),
    #[error("{0}: HTTP status {1}: HYPERCACHE_OIDC_TOKEN_FILE must name a token that it accepts")]
    Denied(String, u16),
    #[error("HYPERCACHE_OIDC_TOKEN_FILE: {0}")]
    TokenFile(io::Error),
    #[error("through HTTPS_PROXY: {0}; a direct connection failed too")]
    Proxied(Box<FetchError>),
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
        if let Some(why) = http_client::tls_failure(&error) {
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
