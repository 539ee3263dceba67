//! Requests, as produced by the [parser](super::parse).

use std::borrow::Cow;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use super::style::Style;
use crate::auth::credentials::CREDENTIALS_BYTES_MAX;
use crate::auth::{Identity, Scope};
use crate::commands::LeaseAsk;
use crate::connected::ReplyUse;
use crate::namespace::Namespace;

/// What to do with a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verb {
    /// Read the value.
    Get,
    /// Read the item's metadata.
    Debug,
    /// Write the value. With `cas`, only if the version matches.
    Set,
    /// Write only if the key is absent.
    Add,
    /// Write only if the key is present.
    Replace,
    Append,
    Prepend,
    /// Replace the value with an empty one.
    Clear,
    /// Mark the value stale.
    Invalidate,
    Delete,
    Increment,
    Decrement,
    /// Change the expiry.
    Touch,
    /// Reject an oversized value. A plain `set` also deletes the old one.
    Refuse,
}

/// A request on one key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyRequest<'a> {
    /// The key as received, possibly in base64.
    pub key: &'a [u8],
    pub verb: Verb,
    /// The length of the value that follows the line.
    pub value_bytes: Option<usize>,
    /// Opaque bits that are stored and returned with the value.
    pub client_flags: u32,
    /// The expiry in memcached's format: relative seconds or a Unix time.
    pub exptime: Option<i64>,
    /// The version that the key must hold.
    pub cas: Option<u64>,
    /// The amount to increment or decrement by.
    pub delta: u64,
    /// The initial value and exptime for a missing counter.
    pub initial: Option<(u64, i64)>,
    /// When the client wants a lease to recompute the value.
    pub lease: Option<LeaseAsk>,
    /// The reply style.
    pub style: Style,
}

impl<'a> KeyRequest<'a> {
    /// A request with default options.
    pub fn new(key: &'a [u8], verb: Verb, style: Style) -> Self {
        Self {
            key,
            verb,
            value_bytes: None,
            client_flags: 0,
            exptime: None,
            cas: None,
            delta: 1,
            initial: None,
            lease: None,
            style,
        }
    }

    /// The key, base64-decoded if necessary. `None` if the base64 is invalid.
    #[inline]
    pub fn decoded_key(&self) -> Option<Cow<'a, [u8]>> {
        let is_base64 = matches!(self.style, Style::Meta(meta) if meta.is_base64);
        if !is_base64 {
            return Some(Cow::Borrowed(self.key));
        }
        let key = STANDARD.decode(self.key).ok();
        key.filter(|key| !key.is_empty()).map(Cow::Owned)
    }
}

/// A text, meta or binary request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Request<'a> {
    /// A request on one key.
    Key(KeyRequest<'a>),
    /// A request without a key.
    Other {
        /// The command.
        other: Other<'a>,
        /// The reply style.
        style: Style,
    },
    /// A SASL login.
    LogIn {
        mechanism: &'a [u8],
        message: &'a [u8],
    },
}

impl Request<'_> {
    #[inline]
    pub fn reply_use(&self) -> ReplyUse {
        match self {
            _ if self.wants_no_reply() => ReplyUse::Declines,
            Self::Key(request) => match (request.verb, &request.style) {
                (Verb::Get, _) => ReplyUse::Reads,
                (_, Style::Meta(meta)) if meta.is_quiet => ReplyUse::Declines,
                (Verb::Set | Verb::Delete | Verb::Touch, _) if request.cas.is_none() => {
                    ReplyUse::Unknown
                }
                _ => ReplyUse::Reads,
            },
            Self::Other {
                other: Other::Noop, ..
            } => ReplyUse::Confirms,
            _ => ReplyUse::Unknown,
        }
    }

    /// Whether this is a write whose success the client does not wait for.
    pub fn wants_no_reply(&self) -> bool {
        let style = match self {
            Self::Key(request) if request.verb == Verb::Get => return false,
            Self::Key(KeyRequest { style, .. }) | Self::Other { style, .. } => style,
            Self::LogIn { .. } => return false,
        };
        match style {
            Style::Text(text) => text.noreply,
            Style::Meta(_) => false,
            Style::Binary(binary) => binary.is_quiet,
        }
    }
}

/// A command without a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Other<'a> {
    /// `mn`: marks the end of a run of quiet requests.
    Noop,
    /// `version`
    Version,
    /// `verbosity`: accepted and ignored.
    Verbosity,
    /// `flush_all`
    FlushAll,
    /// `stats`, with its argument (empty if none).
    Stats(&'a [u8]),
    /// `lru_crawler metadump` and `stats cachedump`
    Dump(DumpRequest),
    /// `quit`
    Quit,
    /// Lists the SASL mechanisms.
    Mechanisms,
}

/// The slab class that has every key.
pub const SLAB_CLASS: u64 = 1;

/// A request for a listing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DumpRequest {
    pub format: DumpFormat,
    /// The most keys to list.
    pub limit: u64,
}

/// Whose lines a listing has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DumpFormat {
    Metadump,
    Cachedump,
}

/// The options shared by all keys of a retrieval line. Each key is a separate request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Retrieval {
    pub(super) with_cas: bool,
    pub(super) exptime: Option<i64>,
}

/// The terminator of a value.
pub const VALUE_END: &[u8] = b"\r\n";

/// A request, without its value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Parsed<'a> {
    pub request: Request<'a>,
    /// The request's length in bytes, excluding the value.
    pub len: usize,
    /// Set if more keys follow on this retrieval line.
    pub rest: Option<Retrieval>,
}

impl Parsed<'_> {
    /// The scope that the request needs.
    #[inline]
    pub fn scope(&self) -> Option<Scope> {
        match &self.request {
            Request::Key(request) => match request.verb {
                Verb::Get if request.exptime.is_none() && request.lease.is_none() => {
                    Some(Scope::Read)
                }
                Verb::Debug => Some(Scope::Read),
                _ => Some(Scope::Write),
            },
            Request::Other { other, .. } => match other {
                Other::FlushAll => Some(Scope::Admin),
                Other::Stats(_) | Other::Dump(_) => Some(Scope::Read),
                _ => None,
            },
            Request::LogIn { .. } => None,
        }
    }

    /// Whether a caller that has `scope` for only some keys may make this request. Requests without
    /// a key pass, unless they list keys.
    pub fn is_within(&self, caller: &Identity, scope: Scope) -> bool {
        match &self.request {
            Request::Key(request) => request
                .decoded_key()
                .is_none_or(|key| caller.may(scope, &Namespace::DEFAULT, &key)),
            Request::Other {
                other: Other::Dump(_),
                ..
            } => caller.may(scope, &Namespace::DEFAULT, b""),
            _ => true,
        }
    }

    /// Whether this is a write that returns the value, and so also needs the read scope.
    pub fn reads_too(&self) -> bool {
        let is_get = matches!(&self.request, Request::Key(request) if request.verb == Verb::Get);
        is_get && self.scope() == Some(Scope::Write)
    }

    /// The length of the value that follows, if any.
    #[inline]
    pub fn value_bytes(&self) -> Option<usize> {
        match &self.request {
            Request::Key(request) => request.value_bytes,
            _ => None,
        }
    }

    /// The request's length including the value and its terminator.
    #[inline]
    pub fn whole(&self) -> usize {
        let value = self.value_bytes();
        self.len + value.map_or(0, |bytes| bytes + self.value_end().len())
    }

    /// What follows the value.
    #[inline]
    pub fn value_end(&self) -> &'static [u8] {
        match &self.request {
            Request::Key(request) if matches!(request.style, Style::Binary(_)) => b"",
            _ => VALUE_END,
        }
    }

    /// Whether the request could be a login.
    pub fn may_log_in(&self) -> bool {
        matches!(
            self.request,
            Request::Key(KeyRequest {
                verb: Verb::Set,
                style: Style::Text(_),
                value_bytes: Some(..=CREDENTIALS_BYTES_MAX),
                ..
            })
        )
    }
}
