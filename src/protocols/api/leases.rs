//! Leases over HTTP: the query parameters of a GET, and its response headers.

use super::key_requests::duration_ms;
use crate::clock::UnixMs;
use crate::commands::lease::{LEASE_MS_MAX, LeaseAsk, LeaseToken, Refresh};
use crate::commands::{Action, Command, Consistency, Found};
use crate::http::{Head, NO_CACHE, NO_STORE, Query};
use crate::server::ApiError;
use crate::server::response::as_text;
use crate::store::ValueView;

/// The longest that a client may wait for a value.
pub const WAIT_MS_MAX: u64 = 30_000;

/// The lease parameters of a GET.
#[derive(Clone, Copy, Debug)]
pub struct Asked {
    /// When the client wants the lease, and for how long.
    pub ask: LeaseAsk,
    /// How long to wait for the value while another client holds the lease.
    pub wait_ms: u64,
}

/// Whether a request asks for a lease, which also requires the write scope.
#[cold]
pub fn asks(head: &Head<'_>) -> bool {
    Query::first(head.query, b"lease").is_some()
}

/// Parses the lease parameters of a GET, if it has any.
///
/// # Errors
///
/// 400 for an invalid value. Without `lease`, `wait` and `refresh` are ignored: cache busters use
/// these names too.
pub fn asked(query: Option<&[u8]>) -> Result<Option<Asked>, ApiError> {
    let value = |name: &str| Query::first(query, name.as_bytes());
    let duration = |name: &'static str, most_ms: u64| {
        let Some(value) = value(name) else {
            return Ok(None);
        };
        match duration_ms(name, &value)? {
            ms if (1..=most_ms).contains(&ms) => Ok(Some(ms)),
            _ => Err(ApiError::bad_request(format!(
                "{name} must be greater than 0 and at most {}s",
                most_ms / 1000
            ))),
        }
    };
    let Some(lease_ms) = duration("lease", LEASE_MS_MAX.into())? else {
        return Ok(None);
    };
    let refresh = match value("refresh") {
        None => Refresh::Never,
        Some(share) => {
            let text = as_text(&share);
            let share = text
                .parse()
                .ok()
                .filter(|share| *share > 0.0 && *share < 1.0);
            let share: f64 = share.ok_or_else(|| {
                ApiError::bad_request(format!(
                    "invalid refresh {text:?}: expected a fraction between 0 and 1, such as 0.8"
                ))
            })?;
            Refresh::After((share * 1000.0) as u16)
        }
    };
    Ok(Some(Asked {
        ask: LeaseAsk {
            lease_ms: lease_ms as u32,
            of_missing: true,
            refresh,
        },
        wait_ms: duration("wait", WAIT_MS_MAX)?.unwrap_or(0),
    }))
}

/// A GET that waits for a value while another client computes it.
#[derive(Debug)]
pub struct Request {
    /// The key in stored form.
    pub key: Box<[u8]>,
    pub asked: Asked,
    pub consistency: Consistency,
}

impl Request {
    pub fn command(&self) -> Command<'_> {
        Command::new(&self.key, Action::Lease(self.asked.ask), self.consistency)
    }
}

/// The response headers that mark a value as stale or grant a lease to recompute it.
#[derive(Debug)]
pub struct Notes {
    lease: Option<String>,
    age: Option<String>,
}

impl Notes {
    /// Allocates only if the item is stale or a lease is granted.
    pub fn of(found: &Found<ValueView<'_>>, lease: Option<LeaseToken>, now: UnixMs) -> Self {
        let fresh_until = found.attributes().fresh_until();
        let is_stale = fresh_until.is_some_and(|at| at <= now);
        let age_ms = now.0.saturating_sub(found.version.stamped_at().0);
        Self {
            lease: lease.map(|lease| lease.number().to_string()),
            age: is_stale.then(|| (age_ms / 1000).to_string()),
        }
    }

    pub fn is_stale(&self) -> bool {
        self.age.is_some()
    }

    /// [`Notes::fields`], and how a cache may keep the raw value. A later 304 would not remove those
    /// fields from its copy, and so hand one lease to every client.
    pub fn with_cache_control(&self) -> impl Iterator<Item = (&'static str, &[u8])> {
        let has_fields = self.lease.is_some() || self.is_stale();
        self.fields()
            .chain([if has_fields { NO_STORE } else { NO_CACHE }])
    }

    /// The header names and values.
    pub fn fields(&self) -> impl Iterator<Item = (&'static str, &[u8])> {
        let fields: [Option<(&'static str, &[u8])>; 3] = [
            self.lease.as_ref().map(|token| (TOKEN, token.as_bytes())),
            self.age.as_ref().map(|age| ("Age", age.as_bytes())),
            self.age.as_ref().map(|_| ("X-Cache-Stale", &b"1"[..])),
        ];
        fields.into_iter().flatten()
    }
}

/// The header that carries a lease token, in both responses and requests.
pub const TOKEN: &str = "X-Cache-Lease";
