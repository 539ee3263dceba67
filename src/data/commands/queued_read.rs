//! A read in the form of a change that changes nothing, so that it can wait in its key's queue.
//!
//! It shares the rounds of the changes around it, and keeps what it has seen at its place among them. An owner can
//! run it for a node that lacks the value:
//!
//! ```text
//! request  0 for a Get, or 1 and the request of a query
//! report   nothing for a miss; or whether it is computed u8, origin u64, expiry u64, attributes, value
//! ```
//!
//! An origin or an expiry of `u64::MAX` is none.

use std::borrow::Cow;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::change::{Decide, Inputs, Made, Present, Unchanged};
use super::{Action, AnswerQuery, Command, Consistency, Found, Outcome};
use crate::branches::{Branch, reached};
use crate::budget::{CopyGrant, OverBudget, RESPONSE_BYTES_ALWAYS};
use crate::bytes::{Malformed, Reader, put_part};
use crate::clock::{Origin, UnixMs};
use crate::collections::patch;
use crate::mutation::{Mutation, planted};
use crate::store::ValueView;

/// The first byte of what it [delegates](Decide::delegate). No protocol's change begins with it.
pub const DELEGATED_READ: u8 = u8::MAX;

/// A query keeps a value below this size, and its reply otherwise.
const COMPUTED_BYTES_MIN: usize = 256;

/// What becomes of a read whose shared rounds have failed.
#[derive(Clone, Copy, Debug)]
pub enum FailedRead {
    /// With what it has seen at its place. At ONE, that may be a write which only some owners have.
    IsAnswered,
    /// Alone and at its own level, before the later requests on its key.
    Repeats,
    Fails,
}

impl FailedRead {
    /// It `is_overtaken` if a later write of its connection may have been made, which a second attempt could see.
    pub fn of(level: Consistency, is_overtaken: bool) -> Self {
        if !is_overtaken || planted(Mutation::RepeatOvertakenRead) {
            reached(Branch::RepeatRead);
            Self::Repeats
        } else if level == Consistency::One {
            reached(Branch::AnswerFailedRead);
            Self::IsAnswered
        } else {
            Self::Fails
        }
    }
}

#[derive(Debug)]
pub struct QueuedRead {
    key: Box<[u8]>,
    /// The request of an [`Action::Query`].
    query: Option<Box<[u8]>>,
    level: Consistency,
    answer: AnswerQuery,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    seen: Result<Option<Seen>, OverBudget>,
    /// Pays for a copy, except on an owner that reads for another node.
    grant: Option<CopyGrant>,
}

/// The item of the last decision. Its version is known only once the group is committed.
#[derive(Debug)]
struct Seen {
    body: Body,
    attributes: Vec<u8>,
    origin: Option<Origin>,
    expires_at: Option<UnixMs>,
}

#[derive(Debug)]
enum Body {
    Copied(Vec<u8>),
    Shared(Arc<[u8]>),
    Computed(Vec<u8>),
}

impl Body {
    fn view(&self) -> ValueView<'_> {
        match self {
            Self::Copied(bytes) | Self::Computed(bytes) => ValueView::Bytes(bytes),
            Self::Shared(bytes) => ValueView::Shared(bytes),
        }
    }

    fn copied_bytes(&self) -> usize {
        match self {
            Self::Copied(bytes) | Self::Computed(bytes) => bytes.len(),
            Self::Shared(_) => 0,
        }
    }
}

impl QueuedRead {
    /// Stands for an [`Action::Get`] or an [`Action::Query`].
    pub fn of(read: &Command<'_>, answer: AnswerQuery, grant: CopyGrant) -> Self {
        let query = match &read.action {
            Action::Query(request) => Some(request.bytes()),
            _ => None,
        };
        Self::new(read.key, query, read.consistency, answer, Some(grant))
    }

    /// Rebuilds one from the request that follows [`DELEGATED_READ`].
    pub fn delegated(key: &[u8], request: &[u8], answer: AnswerQuery) -> Self {
        Self::new(
            key,
            request.strip_prefix(&[1]),
            Consistency::Linearizable,
            answer,
            None,
        )
    }

    fn new(
        key: &[u8],
        query: Option<&[u8]>,
        level: Consistency,
        answer: AnswerQuery,
        grant: Option<CopyGrant>,
    ) -> Self {
        let state = Mutex::new(State {
            seen: Ok(None),
            grant,
        });
        Self {
            key: key.into(),
            query: query.map(Into::into),
            level,
            answer,
            state,
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Passes the read's outcome to `finish`, given that of its change. `origin` is this node's.
    pub fn conclude<T>(
        &self,
        of_change: Outcome<ValueView<'_>>,
        origin: Origin,
        finish: impl FnOnce(Outcome<ValueView<'_>>) -> T,
    ) -> T {
        let mut state = self.state();
        // `finish` may need that memory for its own copy.
        state.grant = None;
        finish(match (of_change, &state.seen) {
            (Outcome::Unmet { .. }, Err(over)) => (*over).into(),
            (
                Outcome::Unmet {
                    present: Some(version),
                },
                Ok(Some(seen)),
            ) => {
                let found = Found {
                    value: seen.body.view(),
                    attributes: (!seen.attributes.is_empty())
                        .then_some(ValueView::Bytes(&seen.attributes)),
                    version,
                    origin: seen.origin.unwrap_or(origin),
                    expires_at: seen.expires_at,
                };
                match seen.body {
                    Body::Computed(_) => Outcome::Computed(found),
                    _ => Outcome::Found(found),
                }
            }
            (Outcome::Unmet { .. }, Ok(_)) => Outcome::Missing,
            (failure, _) => failure,
        })
    }

    /// A read with a large copy is put off while memory is scarce. It keeps what it saw before, in case it cannot repeat.
    fn keep(&self, seen: Option<Seen>) -> Result<(), Unchanged> {
        let (mut state, bytes) = (
            self.state(),
            seen.as_ref().map_or(0, |it| it.body.copied_bytes()),
        );
        let is_scarce = |grant: &CopyGrant| !grant.budget().is_roomy_with(bytes);
        if bytes > RESPONSE_BYTES_ALWAYS && state.grant.as_ref().is_some_and(is_scarce) {
            reached(Branch::PutOffLargeRead);
            return Err(Unchanged::PutOff);
        }
        let paid = state.grant.as_mut().map_or(Ok(()), |grant| {
            grant.release();
            grant.ask(bytes)
        });
        state.seen = paid.map(|()| seen);
        paid.or(Err(Unchanged::PutOff))
    }

    fn body_of(&self, present: Present<'_>) -> Body {
        if let Some(query) = &self.query {
            if (present.size() >= COMPUTED_BYTES_MIN || present.is_stub())
                && let Some(reply) = (self.answer)(query, &self.key, present, None)
            {
                return Body::Computed(reply);
            }
            if let Some(rope) = present.rope {
                return Body::Copied(rope.flatten());
            }
        }
        let has_pages =
            present.attributes.is_string_patch() && !patch::steps(present.value).is_empty();
        match present.base.and_then(|base| base.shared) {
            Some(stored) if !has_pages && stored.len() == present.size() => {
                Body::Shared(Arc::clone(stored))
            }
            _ => {
                let whole = present.string().map(|it| it.whole());
                Body::Copied(whole.unwrap_or(Cow::Borrowed(present.value)).into_owned())
            }
        }
    }
}

fn read_report(mut report: Reader<'_>) -> Result<Seen, Malformed> {
    let body = if report.u8()? == 0 {
        Body::Copied
    } else {
        Body::Computed
    };
    Ok(Seen {
        origin: u32::try_from(report.u64()?).ok().map(Origin),
        expires_at: Some(UnixMs(report.u64()?)).filter(|at| at.0 != u64::MAX),
        attributes: report.part()?.to_vec(),
        body: body(report.part()?.to_vec()),
    })
}

impl Decide for QueuedRead {
    fn decide(&self, present: Option<Present<'_>>, _: UnixMs) -> Result<Made<'static>, Unchanged> {
        self.keep(present.map(|present| Seen {
            body: self.body_of(present),
            attributes: match present.attributes.is_string_patch() {
                true => present.attributes.without_patch_mark(),
                false => present.attributes.bytes().to_vec(),
            },
            origin: present.origin,
            expires_at: present.expires_at,
        }))?;
        Err(Unchanged::Unmet)
    }

    fn inputs(&self) -> Inputs {
        Inputs {
            // An empty query asks for nothing of the value.
            elements: self.query.as_ref().is_none_or(|it| !it.is_empty()),
            read_level: Some(self.level),
            ..Inputs::on_parts(true)
        }
    }

    fn delegate(&self, request: &mut Vec<u8>) -> bool {
        request.extend([DELEGATED_READ, self.query.is_some().into()]);
        request.extend_from_slice(self.query.as_deref().unwrap_or_default());
        true
    }

    fn report(&self, report: &mut Vec<u8>) {
        if let Ok(Some(seen)) = &self.state().seen {
            report.push(matches!(seen.body, Body::Computed(_)).into());
            report.extend(seen.origin.map_or(u64::MAX, |it| it.0.into()).to_le_bytes());
            report.extend(seen.expires_at.map_or(u64::MAX, |at| at.0).to_le_bytes());
            put_part(report, &seen.attributes);
            put_part(report, seen.body.view().bytes());
        }
    }

    fn adopt(&self, report: &[u8]) -> Result<(), Unchanged> {
        self.keep(read_report(Reader(report)).ok())
    }
}
