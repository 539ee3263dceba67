//! Writes command outcomes as memcached text, meta or binary responses.

use super::binary::{self, REQUEST_MAGIC, RESPONSE_MAGIC, Status};
use super::cas;
use super::prefetch;
use super::request::Verb;
use super::stats;
use super::style::{Meta, Place, Style, error_line, push_key, push_line};
use crate::clock::UnixMs;
use crate::commands::{Found, LeaseToken, Outcome};
use crate::http::{push_number, push_signed};
use crate::namespace;
use crate::server::pipeline::Format;
use crate::server::{ApiError, Context, Responses};
use crate::store::ValueView;
use crate::telemetry::latency::Operation;

const TOO_LARGE: &str = "SERVER_ERROR object too large for cache";
const NOT_A_NUMBER: &str = "CLIENT_ERROR cannot increment or decrement non-numeric value";

/// How the outcome of a command is written.
#[derive(Clone, Copy, Debug)]
pub struct MemcachedFormat {
    pub verb: Verb,
    pub style: Style,
    /// Whether this is a conditional write, which changes nothing if too few owners answer.
    pub is_conditional: bool,
    /// The length of the value being written.
    pub bytes: u32,
}

/// The non-error results of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Ending {
    Done,
    NotStored,
    Exists,
    NotFound,
}

/// The lease status reported to the client.
#[derive(Clone, Copy, Debug)]
enum Recache {
    /// No lease is involved.
    Unasked,
    /// This client won the lease and should recompute the value.
    Won(LeaseToken),
    /// Another client holds the lease.
    Taken,
}

impl Recache {
    /// Appends the `Z`, `X` and `W` flags that apply, in memcached's order.
    #[inline]
    fn push(self, is_stale: bool, out: &mut Vec<u8>) {
        if let Self::Taken = self {
            out.extend_from_slice(b" Z");
        }
        if is_stale {
            out.extend_from_slice(b" X");
        }
        if let Self::Won(_) = self {
            out.extend_from_slice(b" W");
        }
    }
}

impl Format for MemcachedFormat {
    fn error_code(reply: &[u8]) -> Option<&'static str> {
        if reply.first() == Some(&RESPONSE_MAGIC) {
            return binary::response::error_code(reply);
        }
        let mut codes = ["ERROR", "CLIENT_ERROR", "SERVER_ERROR"].into_iter();
        codes.find(|code| reply.starts_with(code.as_bytes()))
    }

    #[inline]
    fn operation(self) -> Operation {
        match self.verb {
            Verb::Get | Verb::Debug => Operation::Get,
            Verb::Delete => Operation::Delete,
            _ => Operation::Put,
        }
    }

    fn bytes_put(self) -> Option<usize> {
        let puts = self.operation() == Operation::Put;
        puts.then_some(self.bytes as usize)
    }

    #[inline]
    fn first_key(received: &[u8]) -> Option<&[u8]> {
        match received.first() {
            Some(&REQUEST_MAGIC) => binary::parse::keys(received).next(),
            _ => prefetch::keys(received, false).next(),
        }
    }

    #[inline]
    fn write(
        self,
        key: &[u8],
        outcome: Outcome<ValueView<'_>>,
        responses: &mut Responses,
        context: &Context<'_>,
    ) {
        responses.status = 200;
        let (_, key) = namespace::split(key);
        if self.verb == Verb::Refuse {
            return self.refuse(Status::TooLarge, TOO_LARGE, responses);
        }
        if self.is_conditional {
            stats::count(self.verb, &outcome, responses);
        }
        match outcome {
            Outcome::Found(found) if found.is_collection() => self.missing(key, responses),
            Outcome::Found(found) => {
                self.found(key, &found, Recache::Unasked, responses, context.now);
            }
            Outcome::Due { lease, found } => {
                let recache = lease.map_or(Recache::Taken, Recache::Won);
                match found {
                    Some(found) if found.is_collection() => self.missing(key, responses),
                    Some(found) => self.found(key, &found, recache, responses, context.now),
                    None => self.empty(key, recache, &mut responses.bytes),
                }
            }
            Outcome::Missing => self.missing(key, responses),
            Outcome::Stored(version) => {
                self.ended(Ending::Done, key, Some(version.get()), responses)
            }
            Outcome::Deleted(_) => self.ended(Ending::Done, key, None, responses),
            Outcome::Counted { version, number } => {
                self.counted(key, version.get(), number, responses);
            }
            Outcome::Unmet { present } => {
                let ending = match (self.verb, present) {
                    (Verb::Add, _) => Ending::NotStored,
                    (Verb::Replace | Verb::Append | Verb::Prepend, None) => Ending::NotStored,
                    (_, None) => Ending::NotFound,
                    (_, Some(_)) => Ending::Exists,
                };
                self.ended(ending, key, None, responses);
            }
            _ => self.failed(&outcome, responses),
        }
    }
}

impl MemcachedFormat {
    /// Writes a hit.
    #[inline]
    fn found(
        self,
        key: &[u8],
        found: &Found<ValueView<'_>>,
        recache: Recache,
        responses: &mut Responses,
        now: UnixMs,
    ) {
        let value = found.value;
        if let ValueView::Bytes(bytes) = value
            && !responses.has_room_for(bytes.len())
        {
            return self.failed(&Outcome::OverBudget, responses);
        }
        let length = value.bytes().len() as u64;
        let out = &mut responses.bytes;
        match self.style {
            Style::Text(text) => {
                out.extend_from_slice(b"VALUE ");
                out.extend_from_slice(key);
                out.push(b' ');
                push_number(out, found.attributes().client_flags().into());
                out.push(b' ');
                push_number(out, length);
                if text.with_cas {
                    out.push(b' ');
                    push_number(out, cas::of(found));
                }
                out.extend_from_slice(b"\r\n");
                responses.push_body(value);
                responses.bytes.extend_from_slice(match text.place {
                    Place::Between => b"\r\n",
                    Place::Only | Place::Last => b"\r\nEND\r\n",
                });
            }
            Style::Binary(binary) => {
                let flags = found.attributes().client_flags().to_be_bytes();
                let key = if binary.with_key { key } else { &[] };
                let value = match self.verb {
                    Verb::Touch => ValueView::Bytes(&[]),
                    _ => value,
                };
                let length = value.bytes().len();
                binary.head(Status::Success, cas::of(found), &flags, key, length, out);
                responses.push_body(value);
            }
            Style::Meta(meta) if self.verb == Verb::Debug => debug(meta, key, found, out, now),
            Style::Meta(meta) if meta.is_quiet && self.operation() != Operation::Get => {}
            Style::Meta(meta) => {
                match meta.with_value {
                    true => {
                        out.extend_from_slice(b"VA ");
                        push_number(out, length);
                    }
                    false => out.extend_from_slice(b"HD"),
                }
                let cas = match recache {
                    Recache::Won(lease) => lease.number(),
                    _ => cas::of(found),
                };
                meta.push_returned(out, key, |flag| match flag {
                    b'c' => Some(cas as i64),
                    b'f' => Some(found.attributes().client_flags().into()),
                    b's' => Some(length as i64),
                    _ => Some(seconds_left(found.expires_at, now)),
                });
                let fresh_until = found.attributes().fresh_until();
                let is_stale = self.verb == Verb::Get && fresh_until.is_some_and(|at| at <= now);
                responses.stale += u64::from(is_stale);
                recache.push(is_stale, out);
                out.extend_from_slice(b"\r\n");
                if meta.with_value {
                    responses.push_body(value);
                    responses.bytes.extend_from_slice(b"\r\n");
                }
            }
        }
    }

    /// Writes a miss for a lease request. It looks like a hit on an empty item, because memcached
    /// stores such a placeholder.
    fn empty(self, key: &[u8], recache: Recache, out: &mut Vec<u8>) {
        let Style::Meta(meta) = self.style else {
            return;
        };
        out.extend_from_slice(if meta.with_value { b"VA 0" } else { b"HD" });
        meta.push_returned(out, key, |flag| match (flag, recache) {
            (b'c', Recache::Won(lease)) => Some(lease.number() as i64),
            _ => Some(0),
        });
        recache.push(false, out);
        out.extend_from_slice(match meta.with_value {
            true => b"\r\n\r\n",
            false => b"\r\n",
        });
    }

    fn missing(self, key: &[u8], responses: &mut Responses) {
        responses.status = 404;
        match self.style {
            Style::Text(text) if text.place == Place::Between => {}
            Style::Text(_) => responses.bytes.extend_from_slice(b"END\r\n"),
            Style::Meta(meta) if meta.is_quiet => {}
            Style::Meta(meta) => meta.end(b"EN", key, None, None, &mut responses.bytes),
            Style::Binary(binary) if binary.is_quiet => {}
            Style::Binary(binary) if binary.with_key => {
                binary.head(Status::NotFound, 0, &[], key, 0, &mut responses.bytes);
            }
            Style::Binary(binary) => binary.fail(Status::NotFound, &mut responses.bytes),
        }
    }

    /// Writes the result of a write.
    #[inline]
    fn ended(self, ending: Ending, key: &[u8], version: Option<u64>, responses: &mut Responses) {
        if ending != Ending::Done {
            responses.status = 412;
        }
        match self.style {
            Style::Text(text) if text.noreply => {}
            Style::Text(_) => responses
                .bytes
                .extend_from_slice(match (ending, self.verb) {
                    (Ending::Done, Verb::Delete) => b"DELETED\r\n",
                    (Ending::Done, Verb::Touch) => b"TOUCHED\r\n",
                    (Ending::Done, _) => b"STORED\r\n",
                    (Ending::NotStored, _) => b"NOT_STORED\r\n",
                    (Ending::Exists, _) => b"EXISTS\r\n",
                    (Ending::NotFound, _) => b"NOT_FOUND\r\n",
                }),
            Style::Meta(meta) => {
                let code = match ending {
                    Ending::Done if meta.is_quiet => return,
                    Ending::Done => b"HD",
                    Ending::NotStored => b"NS",
                    Ending::Exists => b"EX",
                    Ending::NotFound => b"NF",
                };
                let bytes = Some(self.bytes);
                meta.end(code, key, version, bytes, &mut responses.bytes);
            }
            Style::Binary(binary) => {
                let out = &mut responses.bytes;
                let status = match (ending, self.verb) {
                    (Ending::Done, Verb::Delete) => return binary.succeed(0, b"", out),
                    (Ending::Done, _) => return binary.succeed(version.unwrap_or(0), b"", out),
                    (Ending::Exists, _) | (Ending::NotStored, Verb::Add) => Status::Exists,
                    (Ending::NotFound, _) | (Ending::NotStored, Verb::Replace) => Status::NotFound,
                    (Ending::NotStored, _) => Status::NotStored,
                };
                binary.fail(status, out);
            }
        }
    }

    /// Writes a counter's new value, or the result of an append or prepend.
    fn counted(self, key: &[u8], version: u64, number: i128, responses: &mut Responses) {
        let number = u64::try_from(number).unwrap_or_default();
        let grows = matches!(self.verb, Verb::Append | Verb::Prepend);
        if grows {
            let bytes = number as u32;
            return Self { bytes, ..self }.ended(Ending::Done, key, Some(version), responses);
        }
        let out = &mut responses.bytes;
        match self.style {
            Style::Text(text) if text.noreply => {}
            Style::Text(_) => {
                push_number(out, number);
                out.extend_from_slice(b"\r\n");
            }
            Style::Meta(meta) if meta.is_quiet => {}
            Style::Meta(meta) if meta.with_value => {
                let mut digits = Vec::with_capacity(20);
                push_number(&mut digits, number);
                let mut code = b"VA ".to_vec();
                push_number(&mut code, digits.len() as u64);
                meta.end(&code, key, Some(version), None, out);
                out.extend_from_slice(&digits);
                out.extend_from_slice(b"\r\n");
            }
            Style::Meta(meta) => meta.end(b"HD", key, Some(version), None, out),
            Style::Binary(binary) => binary.succeed(version, &number.to_be_bytes(), out),
        }
    }

    /// Writes the error for a failed command or an unknown outcome.
    #[cold]
    fn failed(self, outcome: &Outcome<ValueView<'_>>, responses: &mut Responses) {
        let writes = self.operation() != Operation::Get && !self.is_conditional;
        responses.over_budget += u64::from(matches!(outcome, Outcome::OverBudget));
        match outcome {
            Outcome::TooLarge(_) => self.refuse(Status::TooLarge, TOO_LARGE, responses),
            Outcome::NotANumber => self.refuse(Status::NotANumber, NOT_A_NUMBER, responses),
            _ => self.error(&ApiError::of(outcome, writes), responses),
        }
    }

    #[cold]
    pub fn error(self, error: &ApiError, responses: &mut Responses) {
        responses.status = error.status as u16;
        responses.events.fail();
        match self.style {
            // As in a multi-key text get, report the key as a miss.
            Style::Binary(binary) if binary.is_quiet && self.verb == Verb::Get => {}
            Style::Binary(_) => self.style.push_error(error, &mut responses.bytes),
            _ => self.line(&error_line(error), responses),
        }
    }

    /// Writes one of memcached's own errors, which is a `status` or a `line`.
    fn refuse(self, status: Status, line: &str, responses: &mut Responses) {
        responses.events.fail();
        match self.style {
            Style::Binary(binary) => {
                responses.status = 400;
                binary.fail(status, &mut responses.bytes);
            }
            _ => self.line(line, responses),
        }
    }

    /// Writes an error line, if the protocol allows one at this point.
    fn line(self, line: &str, responses: &mut Responses) {
        if responses.status == 200 {
            responses.status = 400;
        }
        let line = match self.style {
            Style::Text(text) if text.noreply => return,
            // Clients would treat an error in a multi-key get as the end of the response, so report
            // the key as a miss.
            Style::Text(text) if text.place == Place::Between => return,
            Style::Text(text) if text.place == Place::Last => "END",
            _ => line,
        };
        push_line(&mut responses.bytes, line);
    }
}

/// Writes the item's metadata for `me`.
fn debug(meta: Meta, key: &[u8], found: &Found<ValueView<'_>>, out: &mut Vec<u8>, now: UnixMs) {
    out.extend_from_slice(b"ME ");
    push_key(out, key, meta.is_base64);
    out.extend_from_slice(b" exp=");
    push_signed(out, seconds_left(found.expires_at, now));
    out.extend_from_slice(b" cas=");
    push_number(out, cas::of(found));
    out.extend_from_slice(b" size=");
    push_number(out, found.value.bytes().len() as u64);
    out.extend_from_slice(b"\r\n");
}

/// The remaining TTL in seconds, or -1 for no expiry. Rounded, as core clocks differ slightly.
fn seconds_left(expires_at: Option<UnixMs>, now: UnixMs) -> i64 {
    let seconds = |at: UnixMs| ((at.0.saturating_sub(now.0) + 500) / 1000) as i64;
    expires_at.map_or(-1, seconds)
}

#[cfg(test)]
mod tests {
    use super::super::style::{Opaque, Text};
    use super::*;
    use crate::clock::{Origin, Version};
    use crate::cluster::View;
    use crate::server::Calendar;
    use crate::settings::{Invocation, Settings};

    const NOW: UnixMs = UnixMs(1_800_000_000_000);

    /// Renders an outcome for the key `k`.
    fn written(verb: Verb, style: Style, outcome: Outcome<ValueView<'_>>) -> String {
        String::from_utf8(bytes_written(verb, style, outcome)).unwrap()
    }

    fn bytes_written(verb: Verb, style: Style, outcome: Outcome<ValueView<'_>>) -> Vec<u8> {
        let Ok(Invocation::Run(settings)) = Settings::from([], [], "n") else {
            panic!("the defaults are refused")
        };
        let context = Context {
            settings: &settings,
            view: &View::alone("n", 1, 1),
            now: NOW,
            calendar: &Calendar::new(NOW, NOW),
            draining: false,
            caller: None,
        };
        let format = MemcachedFormat {
            verb,
            style,
            is_conditional: true,
            bytes: 0,
        };
        let mut responses = Responses::default();
        format.write(b"k", outcome, &mut responses, &context);
        responses.bytes
    }

    fn found(value: &[u8]) -> Outcome<ValueView<'_>> {
        Outcome::Found(Found {
            value: ValueView::Bytes(value),
            version: Version::ZERO,
            origin: Origin(0),
            attributes: None,
            expires_at: Some(UnixMs(NOW.0 + 1_001)),
        })
    }

    fn key_in(place: Place) -> Style {
        Style::Text(Text {
            place,
            ..Text::default()
        })
    }

    const TOO_FEW: Outcome<ValueView<'static>> = Outcome::TooFewOwners {
        reached: 1,
        needed: 2,
    };

    #[test]
    fn a_list_of_values_ends_once() {
        let get = |place, outcome| written(Verb::Get, key_in(place), outcome);
        assert_eq!(get(Place::Only, found(b"v")), "VALUE k 0 1\r\nv\r\nEND\r\n");
        assert_eq!(get(Place::Between, found(b"v")), "VALUE k 0 1\r\nv\r\n");
        assert_eq!(get(Place::Between, Outcome::Missing), "");
        assert_eq!(get(Place::Last, Outcome::Missing), "END\r\n");
        // Clients would take an error for the end, and the rest for the next response.
        assert_eq!(get(Place::Between, TOO_FEW), "");
        assert_eq!(get(Place::Last, TOO_FEW), "END\r\n");
        let alone = get(Place::Only, TOO_FEW);
        assert!(alone.starts_with("SERVER_ERROR too few owners"), "{alone}");
    }

    #[test]
    fn nothing_is_said_to_who_wants_no_reply() {
        for outcome in [Outcome::Stored(Version::ZERO), TOO_FEW, Outcome::Unknown] {
            assert_eq!(written(Verb::Set, Style::text(true), outcome), "");
        }
    }

    #[test]
    fn quiet_requests_are_told_what_they_do_not_expect() {
        let mut meta = Meta::default();
        meta.add_returned(b'O');
        meta.opaque = Opaque::new(b"7").unwrap();
        meta.is_quiet = true;
        let quiet = |verb, outcome| written(verb, Style::Meta(meta), outcome);
        assert_eq!(quiet(Verb::Get, Outcome::Missing), "");
        assert_eq!(quiet(Verb::Get, found(b"v")), "HD O7\r\n");
        assert_eq!(quiet(Verb::Set, Outcome::Stored(Version::ZERO)), "");
        let unmet = Outcome::Unmet { present: None };
        assert_eq!(quiet(Verb::Add, unmet), "NS O7\r\n");
        assert!(quiet(Verb::Set, Outcome::Unknown).starts_with("SERVER_ERROR"));
    }

    #[test]
    fn a_binary_error_says_whether_a_retry_is_safe() {
        let status = |verb, is_quiet, outcome| {
            let style = Style::Binary(binary::Binary {
                is_quiet,
                ..Default::default()
            });
            bytes_written(verb, style, outcome).get(7).copied()
        };
        let (temporary, internal) = (Status::TemporaryFailure, Status::InternalError);
        assert_eq!(status(Verb::Get, false, TOO_FEW), Some(temporary as u8));
        assert_eq!(status(Verb::Add, true, TOO_FEW), Some(temporary as u8));
        let unknown = status(Verb::Increment, true, Outcome::Unknown);
        assert_eq!(unknown, Some(internal as u8));
        // Clients would take an error for the end of a multi-key get.
        assert_eq!(status(Verb::Get, true, TOO_FEW), None);
    }

    #[test]
    fn what_is_left_of_a_life_is_told_in_whole_seconds() {
        let mut meta = Meta::default();
        meta.add_returned(b't');
        assert_eq!(
            written(Verb::Get, Style::Meta(meta), found(b"")),
            "HD t1\r\n"
        );
    }

    #[test]
    fn a_format_is_small_since_it_waits_with_its_command() {
        assert!(size_of::<MemcachedFormat>() <= 56);
    }
}
