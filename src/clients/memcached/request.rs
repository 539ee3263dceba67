//! Requests, as produced by the [parser](super::parse).

use std::borrow::Cow;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use super::parse::{Retrieval, VALUE_END};
use super::style::Style;
use crate::auth::credentials::CREDENTIALS_BYTES_MAX;
use crate::auth::{Identity, Scope};
use crate::commands::LeaseAsk;
use crate::namespace::Namespace;

/// What to do with a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verb {
    /// Read it.
    Get,
    /// Tell about its item.
    Debug,
    /// Write it; only over a certain item if there is a `cas`.
    Set,
    /// Write it if it holds nothing.
    Add,
    /// Write it if it holds something.
    Replace,
    /// Put something behind its value.
    Append,
    /// Put something before its value.
    Prepend,
    /// Leave it an empty value.
    Clear,
    /// Have its value computed anew.
    Invalidate,
    /// Delete it.
    Delete,
    /// Add to its number.
    Increment,
    /// Subtract from its number.
    Decrement,
    /// Have it expire at another time.
    Touch,
    /// Nothing: its new value is too large.
    Refuse,
}

/// A request on one key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyRequest<'a> {
    /// The key as it came.
    pub key: &'a [u8],
    /// What to do with it.
    pub verb: Verb,
    /// How long the value is that follows the line.
    pub value_bytes: Option<usize>,
    /// 32 bits that come back with the value.
    pub client_flags: u32,
    /// When it is to expire, as memcached tells time.
    pub exptime: Option<i64>,
    /// The version that the key must hold.
    pub cas: Option<u64>,
    /// What is added to a number, or subtracted.
    pub delta: u64,
    /// What a number begins with that is not there, and when it expires.
    pub initial: Option<(u64, i64)>,
    /// When the client wants to compute the value.
    pub lease: Option<LeaseAsk>,
    /// In which words to reply.
    pub style: Style,
}

impl<'a> KeyRequest<'a> {
    /// The plainest one of its kind.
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

    /// The key itself; nothing if it is in base64, and malformed.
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

/// What a line asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Request<'a> {
    /// Something of a key.
    Key(KeyRequest<'a>),
    /// Something else.
    Other {
        /// That.
        other: Other<'a>,
        /// Whether the client wants no reply.
        noreply: bool,
    },
}

impl Request<'_> {
    /// Whether its client does not read a reply, whatever it is: it would take that for the next one.
    pub fn wants_no_reply(&self) -> bool {
        match self {
            Self::Key(request) => request.style == Style::text(true),
            Self::Other { noreply, .. } => *noreply,
        }
    }
}

/// What concerns no key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Other<'a> {
    /// `mn`: the end of quiet requests.
    Noop,
    /// `version`
    Version,
    /// `verbosity`: there is nothing to set.
    Verbosity,
    /// `flush_all`
    FlushAll,
    /// `stats`, of this.
    Stats(&'a [u8]),
    /// `quit`
    Quit,
}

/// A request, without its value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Parsed<'a> {
    /// What is asked for.
    pub request: Request<'a>,
    /// How long it is without the value that follows.
    pub len: usize,
    /// How the rest of the line is asked for, if it names more keys.
    pub rest: Option<Retrieval>,
}

impl Parsed<'_> {
    /// What its client must be allowed to do.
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
                Other::Stats(_) => Some(Scope::Read),
                _ => None,
            },
        }
    }

    /// Whether a caller that has a scope for a part of the keys has it for this request. What concerns no key is for whoever
    /// has it for any.
    pub fn is_within(&self, caller: &Identity, scope: Scope) -> bool {
        match &self.request {
            Request::Key(request) => request
                .decoded_key()
                .is_none_or(|key| caller.may(scope, &Namespace::DEFAULT, &key)),
            Request::Other { .. } => true,
        }
    }

    /// Whether its client must be allowed to read besides: it changes something, and is told the value.
    pub fn reads_too(&self) -> bool {
        let is_get = matches!(&self.request, Request::Key(request) if request.verb == Verb::Get);
        is_get && self.scope() == Some(Scope::Write)
    }

    /// How long the value is that follows, if one does.
    #[inline]
    pub fn value_bytes(&self) -> Option<usize> {
        match &self.request {
            Request::Key(request) => request.value_bytes,
            Request::Other { .. } => None,
        }
    }

    /// How long it is together with its value.
    #[inline]
    pub fn whole(&self) -> usize {
        let value = self.value_bytes();
        self.len + value.map_or(0, |bytes| bytes + VALUE_END.len())
    }

    /// Whether its client may want to log in by it.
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
