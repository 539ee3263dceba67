//! Encodes replies in RESP2 or RESP3.

use std::borrow::Cow;

use crate::budget::OverBudget;
use crate::bytes::{Malformed, Reader, put_part};
use crate::commands::Outcome;
use crate::http::{push_line, push_signed};
use crate::server::{ApiError, Responses};
use crate::store::{TooLarge, ValueView};
use crate::telemetry::commands::CommandIndex;
use crate::telemetry::protocols::Event;
use crate::telemetry::refusals::{self, Refusal};

/// The version of the protocol that a client asked for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Resp {
    /// The default until HELLO selects a version.
    #[default]
    V2,
    /// Adds map and null types.
    V3,
}

impl Resp {
    /// The type byte of a push. In RESP2 that is an ordinary array.
    pub fn push_marker(self) -> u8 {
        match self {
            Self::V2 => b'*',
            Self::V3 => b'>',
        }
    }

    #[inline]
    pub fn number(self) -> i64 {
        match self {
            Self::V2 => 2,
            Self::V3 => 3,
        }
    }
}

pub const OK: &[u8] = b"+OK\r\n";

/// The codes on which clients send a request again by themselves, together with its whole pipeline
/// or transaction: go-redis and Redisson on all of them, redis-py on `LOADING`.
const RETRIED_CODES: [&str; 4] = ["LOADING", "NOREPLICAS", "READONLY", "TRYAGAIN"];

/// An error reply: a machine-readable code and a human-readable message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Error {
    code: &'static str,
    message: Cow<'static, str>,
    refusal: Option<Refusal>,
    /// The refused command, if a script has called it.
    called: CommandIndex,
}

impl Error {
    /// An error with the generic code `ERR`.
    pub fn new(message: impl Into<Cow<'static, str>>) -> Self {
        Self::coded("ERR", message)
    }

    /// An error with a specific code.
    pub fn coded(code: &'static str, message: impl Into<Cow<'static, str>>) -> Self {
        Self {
            code,
            message: message.into(),
            refusal: None,
            called: CommandIndex::NONE,
        }
    }

    /// Marks an error that Redis would not give. It is reported when it is written to a client,
    /// so one that only leads to another attempt is not.
    #[must_use]
    pub fn refused(mut self, refusal: Refusal) -> Self {
        self.refusal = Some(refusal);
        self
    }

    pub fn refusal(&self) -> Option<Refusal> {
        self.refusal
    }

    /// Marks the error of a script that has met a refusal, unless it is a refusal itself.
    #[must_use]
    pub fn after_refusal(mut self, refusal: Refusal, called: CommandIndex) -> Self {
        if self.refusal.is_none() {
            (self.refusal, self.called) = (Some(refusal), called);
        }
        self
    }

    /// A value exceeds the limit of its type.
    #[cold]
    pub fn too_large(bytes: usize, bytes_max: usize) -> Self {
        let refused = TooLarge { bytes, bytes_max };
        refusals::note_too_large(refused);
        let error = ApiError::of(&Outcome::TooLarge(refused), false);
        Self::from(error).refused(Refusal::ValueLimit)
    }

    /// Whether a command has changed nothing, because it exceeds the work limit or the value limit.
    pub fn is_too_large(&self) -> bool {
        matches!(self.refusal, Some(Refusal::WorkLimit | Refusal::ValueLimit))
    }

    /// The same, unless one value is the cause.
    pub fn is_beyond_work_limit(&self) -> bool {
        self.refusal == Some(Refusal::WorkLimit)
    }

    /// Whether a request has changed nothing, because its reply can never fit.
    pub fn is_beyond_buffers(&self) -> bool {
        self.refusal == Some(Refusal::BufferLimit)
    }

    /// The reply to an EXEC that is refused with this error.
    #[must_use]
    pub fn aborting_exec(&self) -> Self {
        Self {
            code: "EXECABORT",
            message: format!("Transaction discarded because of: {}", self.message).into(),
            ..*self
        }
    }

    /// An error that a script raised. Its first word is its code, which may be any.
    pub fn of_script(line: String) -> Self {
        Self::coded("", line)
    }

    /// The error that a reply is, if it is one.
    #[inline]
    pub fn of_reply(reply: &[u8]) -> Option<Self> {
        let line = reply.strip_prefix(b"-")?;
        Some(Self::of_line(line.strip_suffix(b"\r\n").unwrap_or(line)))
    }

    #[cold]
    fn of_line(line: &[u8]) -> Self {
        let line = String::from_utf8_lossy(line);
        let known = ["ERR", "WRONGTYPE", "NOPERM", "NOSCRIPT"]
            .into_iter()
            .find_map(|code| {
                let message = line.strip_prefix(code)?.strip_prefix(' ')?;
                Some(Self::coded(code, message.to_owned()))
            });
        known.unwrap_or_else(|| Self::of_script(line.into()))
    }

    /// Appends the error for the node that has delegated its request, which writes and counts it.
    pub fn put(&self, out: &mut Vec<u8>) {
        out.push(self.refusal.map_or(u8::MAX, |refusal| refusal as u8));
        put_part(
            out,
            format!("{} {}", self.code, self.message)
                .trim_start()
                .as_bytes(),
        );
    }

    /// The inverse of [`Error::put`].
    pub fn read(reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        let refusal = Refusal::ALL.get(usize::from(reader.u8()?)).copied();
        Ok(Self {
            refusal,
            ..Self::of_line(reader.part()?)
        })
    }

    pub fn syntax() -> Self {
        Self::new("syntax error")
    }

    /// An argument or stored value is not an integer, or is out of range.
    pub fn not_an_integer() -> Self {
        Self::new("value is not an integer or out of range")
    }

    /// The key holds a type that the command does not work on.
    #[cold]
    pub fn wrong_type() -> Self {
        Self::coded(
            "WRONGTYPE",
            "Operation against a key holding the wrong kind of value",
        )
    }

    /// Whether the write that failed may have been applied.
    pub fn is_unknown(&self) -> bool {
        self.code == "UNKNOWN"
    }

    /// Whether a request has changed nothing, because too few owners have granted it in time.
    pub fn lacks_replicas(&self) -> bool {
        self.code == "NOREPLICAS"
    }

    /// Whether the client lacks a valid login.
    pub fn is_unauthorized(&self) -> bool {
        self.code == "NOAUTH"
    }

    /// Whether the client lacks a scope.
    pub fn is_forbidden(&self) -> bool {
        self.code == "NOPERM"
    }

    /// This node has not joined the cluster yet, so its data may be out of date.
    pub fn joining() -> Self {
        Self::coded("LOADING", ApiError::joining().message)
    }

    /// The error for a failed outcome, or `None`. `is_plain` marks an unconditional write.
    pub fn of(outcome: &Outcome<ValueView<'_>>, is_plain: bool) -> Option<Self> {
        let error = || ApiError::of(outcome, is_plain);
        Some(match outcome {
            Outcome::Missing
            | Outcome::Found(_)
            | Outcome::Computed(_)
            | Outcome::Due { .. }
            | Outcome::Stored(_)
            | Outcome::Deleted(_)
            | Outcome::Counted { .. }
            | Outcome::Unmet { .. }
            | Outcome::Met { .. } => return None,
            Outcome::NotANumber => Self::not_an_integer(),
            Outcome::WrongType => Self::wrong_type(),
            Outcome::Unknown | Outcome::PutOff => Self::coded("UNKNOWN", error().message),
            Outcome::OverRequestLimit => OverBudget::Request.into(),
            Outcome::TooLarge(why) => Self::too_large(why.bytes, why.bytes_max),
            Outcome::OverBudget | Outcome::NoRoomForLock => error().into(),
            Outcome::TooFewOwners { .. } => Self::coded("NOREPLICAS", error().message),
            Outcome::Joining => Self::joining(),
        })
    }

    /// Adds a warning that a multi-key write may have been partly applied.
    #[must_use]
    pub fn of_some_keys(mut self) -> Self {
        self.message += "; other keys in this request may have been changed";
        self.without_retry()
    }

    /// The error of a script that has committed some of its changes.
    #[must_use]
    pub fn after_changes(self) -> Self {
        self.after("the script's earlier changes remain")
    }

    /// Says which changes `remain`.
    #[must_use]
    pub fn after(self, remain: &str) -> Self {
        let message = match self.message.contains("nothing was changed") {
            true => self.message.replacen("nothing was changed", remain, 1),
            false => format!("{}; {remain}", self.message.trim_end_matches('.')),
        };
        Self {
            message: message.into(),
            ..self
        }
        .without_retry()
    }

    /// Moves a code that clients retry on to the end of the message.
    fn without_retry(&self) -> Self {
        match RETRIED_CODES.contains(&self.code) {
            true => Self::new(format!("{} ({})", self.message, self.code)),
            false => self.clone(),
        }
    }

    /// Writes the reply to a request. It invites a retry only if the request came alone: the client
    /// would also repeat the others, which may have been applied.
    #[cold]
    pub fn answer(&self, responses: &mut Responses) {
        match responses.is_for_lone_request {
            true => self.answer_with_code(responses),
            false => self.without_retry().answer_with_code(responses),
        }
    }

    /// Writes and counts the reply to a request, as [`Error::write_with_code`] does.
    pub fn answer_with_code(&self, responses: &mut Responses) {
        self.report(|| responses.events.command());
        self.count(responses);
        self.write_with_code(&mut responses.bytes);
    }

    /// Counts it as the reply of the running command.
    #[cold]
    fn count(&self, responses: &mut Responses) {
        responses.events.add(Event::redis_error(self.code));
        responses.events.fail();
    }

    /// Counts it as the reply of a command in a transaction.
    #[cold]
    pub fn count_for(&self, command: &str, responses: &mut Responses) {
        responses.events.add(Event::redis_error(self.code));
        (responses.events).fail_other(refusals::command_named(command));
    }

    /// Counts the refusal that it is, if any.
    pub fn report(&self, command: impl FnOnce() -> CommandIndex) {
        match self.refusal {
            // An owner that has run the script does not say what it called.
            Some(Refusal::UnsupportedCommand) => Refusal::UnsupportedCommand.report(self.called),
            Some(refusal) if self.called == CommandIndex::NONE => refusal.report(command()),
            Some(refusal) => refusal.report(self.called),
            None => {}
        }
    }

    /// Writes the error into the reply of a transaction, and reports it.
    pub fn write(&self, out: &mut Vec<u8>) {
        self.report(|| refusals::command_named("exec"));
        self.write_unreported(out);
    }

    /// Writes the error so that no client retries by itself.
    pub fn write_unreported(&self, out: &mut Vec<u8>) {
        self.without_retry().write_with_code(out);
    }

    /// Writes the error as it is. The caller knows that a retry repeats no work.
    pub fn write_with_code(&self, out: &mut Vec<u8>) {
        out.push(b'-');
        if !self.code.is_empty() {
            out.extend_from_slice(self.code.as_bytes());
            out.push(b' ');
        }
        // Replace control characters: a newline would end the reply early.
        let bytes = self.message.bytes();
        out.extend(bytes.map(|byte| if byte < b' ' { b' ' } else { byte }));
        out.extend_from_slice(b"\r\n");
    }
}

/// Writes a reply that was encoded earlier, and counts it if it is an error.
#[inline]
pub fn push_reply(responses: &mut Responses, reply: &[u8]) {
    if let Some(error) = Error::of_reply(reply) {
        error.count(responses);
    }
    responses.bytes.extend_from_slice(reply);
}

impl From<OverBudget> for Error {
    fn from(over: OverBudget) -> Self {
        let error = Self::from(ApiError::from(over));
        match over {
            OverBudget::Node => error,
            OverBudget::Request => error.refused(Refusal::BufferLimit),
        }
    }
}

impl From<ApiError> for Error {
    fn from(error: ApiError) -> Self {
        let code = match error.code {
            "UNAUTHORIZED" => "NOAUTH",
            "FORBIDDEN" => "NOPERM",
            _ if error.retry_after_s.is_some() => "TRYAGAIN",
            _ => "ERR",
        };
        Self::coded(code, error.message)
    }
}

/// Writes a header: the type byte `kind`, then `length`.
#[inline]
pub fn push_length(out: &mut Vec<u8>, kind: u8, length: usize) {
    let digit = |unit: usize| b'0' + (length / unit % 10) as u8;
    // Most lengths are short, and take a third of the instructions this way.
    match length {
        ..10 => out.extend_from_slice(&[kind, digit(1), b'\r', b'\n']),
        10..100 => out.extend_from_slice(&[kind, digit(10), digit(1), b'\r', b'\n']),
        100..1000 => out.extend_from_slice(&[kind, digit(100), digit(10), digit(1), b'\r', b'\n']),
        _ => push_line(out, &[kind], length as u64, b"\r\n"),
    }
}

#[inline]
pub fn push_integer(out: &mut Vec<u8>, number: i64) {
    if let Ok(number) = number.try_into() {
        return push_length(out, b':', number);
    }
    out.push(b':');
    push_signed(out, number);
    out.extend_from_slice(b"\r\n");
}

/// Writes a bulk string.
#[inline]
pub fn push_bulk(out: &mut Vec<u8>, bytes: &[u8]) {
    push_length(out, b'$', bytes.len());
    out.extend_from_slice(bytes);
    out.extend_from_slice(b"\r\n");
}

/// Appends the push that invalidates `key`, or all keys if it is empty.
pub fn push_invalidation(out: &mut Vec<u8>, key: &[u8]) {
    if key.is_empty() {
        return out.extend_from_slice(b">2\r\n$10\r\ninvalidate\r\n_\r\n");
    }
    out.extend_from_slice(b">2\r\n$10\r\ninvalidate\r\n*1\r\n");
    push_bulk(out, key);
}

/// Writes null, which in RESP2 is the null bulk string.
#[inline]
pub fn push_null(out: &mut Vec<u8>, resp: Resp) {
    out.extend_from_slice(match resp {
        Resp::V2 => b"$-1\r\n",
        Resp::V3 => b"_\r\n",
    });
}

/// Writes null, which in RESP2 is the null array.
pub fn push_no_array(out: &mut Vec<u8>, resp: Resp) {
    match resp {
        Resp::V2 => out.extend_from_slice(b"*-1\r\n"),
        Resp::V3 => push_null(out, resp),
    }
}

/// Begins an array.
#[inline]
pub fn push_array(out: &mut Vec<u8>, length: usize) {
    push_length(out, b'*', length);
}

/// Begins a map: with RESP 2 it is an array of names and values.
pub fn push_map(out: &mut Vec<u8>, length: usize, resp: Resp) {
    match resp {
        Resp::V2 => push_array(out, 2 * length),
        Resp::V3 => push_length(out, b'%', length),
    }
}

/// Writes one entry of a map.
pub fn push_pair(out: &mut Vec<u8>, name: &str, value: &str) {
    push_bulk(out, name.as_bytes());
    push_bulk(out, value.as_bytes());
}

/// Writes a simple string.
pub fn push_word(out: &mut Vec<u8>, word: &str) {
    out.push(b'+');
    out.extend_from_slice(word.as_bytes());
    out.extend_from_slice(b"\r\n");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lengths_are_written_in_decimal() {
        for length in (0..1_100).chain([usize::MAX]) {
            let mut out = Vec::new();
            push_length(&mut out, b'$', length);
            assert_eq!(out, format!("${length}\r\n").as_bytes());
        }
    }
}
