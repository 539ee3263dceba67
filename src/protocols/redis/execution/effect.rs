//! What a command does with its key.
//!
//! A command's function either translates the request to an [`Effect`], or computes the new value
//! from a [`Lookup`]. Neither touches the store, so the same function serves a request alone, in a
//! transaction and in a script.

use std::borrow::Cow;

use super::long_reply::ReplyEnd;
use crate::clock::UnixMs;
use crate::collections::pages::PagedString;
use crate::commands::Action;
use crate::commands::change::{Made, Present};
use crate::redis::parser::Args;
use crate::redis::render::Reply;
use crate::redis::reply::{Error, Resp, push_bulk, push_null};
use crate::redis::time::Moment;
use crate::store::{Attributes, TooLarge};
use crate::telemetry::refusals::{self, Refusal};

/// What a bulk string has besides its bytes.
const FRAMING_BYTES_MAX: usize = 16;

/// What a request does with its key.
pub enum Effect<'a> {
    /// An action, and how to reply to its outcome.
    Action(Action<'a>, Reply),
    /// A read-modify-write function.
    Decided(Decide),
    /// A read whose reply is computed.
    Queried(Query),
    /// A change of some bytes of a string.
    Edited(fn(&Lookup<'_>, &mut Vec<u8>) -> Result<Edit, Error>),
}

/// What a command changes in a string. One that neither writes nor grows it leaves the key as it is.
pub struct Edit {
    /// The new length. Further bytes begin as zeros.
    pub size: usize,
    /// Bytes within that, each after their offset.
    pub writes: Vec<(usize, Vec<u8>)>,
}

/// Translates a request's arguments to an [`Effect`].
pub type Translate = for<'a> fn(Args<'a>, &Moment) -> Translated<'a>;

/// See [`Translate`].
pub type Translated<'a> = Result<Effect<'a>, Error>;

/// A read of the key. `reply` selects what to return.
#[inline]
pub fn read<'a>(reply: Reply) -> Translated<'a> {
    Ok(Effect::Action(Action::Get, reply))
}

/// The input of a read-modify-write command or a query.
pub struct Lookup<'a> {
    /// The request's arguments. The key is at index 1.
    pub args: Args<'a>,
    /// The current item, if any.
    pub present: Option<Present<'a>>,

    pub moment: Moment,
    /// The client's protocol version.
    pub resp: Resp,
    /// For commands that pick at random.
    pub seed: u64,
    /// `None` if the reply is needed in one piece.
    pub reply_end: Option<&'a ReplyEnd<'a>>,
}

/// The write to commit, or `None` to leave the key unchanged.
pub type Decision<'a> = Option<Made<'a>>;

/// Computes the write, and the reply to send once it is committed.
pub type Decide = for<'a> fn(&Lookup<'a>, &mut Vec<u8>) -> Result<Decision<'a>, Error>;

/// Computes the reply of a read.
pub type Query = fn(&Lookup<'_>, &mut Vec<u8>) -> Result<(), Error>;

impl<'a> Lookup<'a> {
    /// The current value.
    ///
    /// # Errors
    ///
    /// If it is a collection.
    pub fn string(&self) -> Result<Option<&'a [u8]>, Error> {
        match self.present {
            Some(known) if known.attributes.is_collection() => Err(Error::wrong_type()),
            present => Ok(present.map(|known| known.value)),
        }
    }

    /// The same for a command that works on parts. A missing key has no bytes.
    ///
    /// # Errors
    ///
    /// If it is a collection.
    pub fn paged_string(&self) -> Result<PagedString<'a>, Error> {
        match self.present {
            Some(known) => known.string().ok_or_else(Error::wrong_type),
            None => Ok(PagedString::default()),
        }
    }

    /// An edit without writes, after which the string has at least `end` bytes.
    ///
    /// # Errors
    ///
    /// If that exceeds the value limit, or the key holds a collection.
    pub fn edit_up_to(&self, end: usize) -> Result<Edit, Error> {
        let (size, limit) = (self.paged_string()?.size(), self.moment.value_bytes_max);
        if end as u64 > limit {
            let (bytes, bytes_max) = (end, limit as usize);
            refusals::note_too_large(TooLarge { bytes, bytes_max });
            let message = format!("the value would have {end} bytes, more than {limit}");
            return Err(Error::new(message).refused(Refusal::ValueLimit));
        }
        let (size, writes) = (size.max(end), Vec::new());
        Ok(Edit { size, writes })
    }

    pub fn expires_at(&self) -> Option<UnixMs> {
        self.present.and_then(|known| known.expires_at)
    }

    /// Replies with the current value, or null.
    ///
    /// # Errors
    ///
    /// If it is a collection.
    pub fn push_string(&self, reply: &mut Vec<u8>) -> Result<(), Error> {
        match self.present {
            Some(_) => {
                let value = self.paged_string()?.whole();
                // Or the end of the line would double a large buffer, and copy it.
                reply.reserve(value.len() + FRAMING_BYTES_MAX);
                push_bulk(reply, &value);
            }
            None => push_null(reply, self.resp),
        }
        Ok(())
    }

    /// Replaces the value, keeping the expiry and attributes.
    pub fn revised(&self, value: Vec<u8>) -> Made<'a> {
        let attributes = self
            .present
            .map_or(Attributes::NONE, |known| known.attributes);
        Made {
            value: Some(Cow::Owned(value)),
            attributes: Cow::Owned(attributes.for_another_value().get().bytes().to_vec()),
            expires_at: self.expires_at(),
            ..Made::default()
        }
    }

    /// Changes the expiry, if the key exists.
    pub fn touched(&self, expires_at: Option<UnixMs>) -> Decision<'a> {
        self.present.map(|known| known.touched(expires_at))
    }

    /// Deletes the key, if it exists.
    pub fn deleted(&self) -> Decision<'a> {
        self.present.map(|_| Made::default())
    }
}
