//! The one reply to a command on each of several keys: alone, in a transaction or in a script.

use super::Command;
use super::command::Combine;
use crate::redis::parser::Args;
use crate::redis::reply::{Error, OK, push_array, push_integer};

/// What the keys of a request have replied so far.
#[derive(Debug)]
pub struct Combined {
    combine: Combine,
    /// How many of them existed, or the first error.
    existing: Result<i64, Error>,
}

impl Combined {
    /// Begins the reply for so many keys. In an array, each key then writes its own element.
    pub fn begin(combine: Combine, keys: usize, out: &mut Vec<u8>) -> Self {
        if combine == Combine::Array {
            push_array(out, keys);
        }
        let existing = Ok(0);
        Self { combine, existing }
    }

    /// Counts a key on which the command has succeeded.
    #[inline]
    pub fn add(&mut self, existed: bool) {
        if let Ok(existing) = &mut self.existing {
            *existing += i64::from(existed);
        }
    }

    /// Notes a key on which it has failed. That fails the request, unless it replies with an array.
    pub fn fail(&mut self, error: Error, out: &mut Vec<u8>) {
        match self.combine {
            Combine::Array => error.write(out),
            _ if self.has_failed() => {}
            _ => self.existing = Err(error),
        }
    }

    pub fn has_failed(&self) -> bool {
        self.existing.is_err()
    }

    /// Ends the reply.
    ///
    /// # Errors
    ///
    /// That of the first key that has failed.
    pub fn end(self, command: &Command, args: Args<'_>, out: &mut Vec<u8>) -> Result<(), Error> {
        match (self.combine, self.existing) {
            (_, Err(error)) if command.has_one_key(args) || !command.writes() => return Err(error),
            (_, Err(error)) => return Err(error.of_some_keys()),
            (Combine::Array, _) => {}
            (Combine::Count, Ok(existing)) => push_integer(out, existing),
            (Combine::AllOk, _) => out.extend_from_slice(OK),
        }
        Ok(())
    }
}

/// Makes a request's reply of those that it would get for each key alone.
///
/// # Errors
///
/// The first among those.
pub fn combine_replies(
    (command, args): (&Command, Args<'_>),
    combine: Combine,
    each: impl Iterator<Item = Result<Vec<u8>, Error>>,
) -> Result<Vec<u8>, Error> {
    let mut reply = Vec::new();
    let mut combined = Combined::begin(combine, command.key_count(args)?, &mut reply);
    for own in each {
        let own = own?;
        combined.add(own == b":1\r\n");
        reply.extend(own.strip_prefix(b"*1\r\n").unwrap_or_default());
    }
    combined.end(command, args, &mut reply)?;
    Ok(reply)
}
