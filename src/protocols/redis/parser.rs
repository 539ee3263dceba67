//! The RESP request parser.
//!
//! ```text
//!  *2 CRLF  $3 CRLF GET CRLF  $1 CRLF k CRLF     as clients write them: an array of bulk strings
//!  GET k CRLF                                    as people type them: inline
//! ```
//!
//! Parsing is zero-copy: each argument is a [`Span`] of the received bytes. It is also incremental:
//! a partial request resumes where the last read ended.
//!
//! Limits: [`ARGUMENTS_MAX`], [`NAME_BYTES_MAX`], [`INLINE_BYTES_MAX`] and the total request size.
//! An oversized request can be [skipped](Parser::pass_over), because arguments are length-prefixed.

use super::reply::Error;
use crate::bytes::{Reader, decimal};

/// How many arguments a request may have, its name included.
pub const ARGUMENTS_MAX: usize = 1 << 24;

/// The maximum length of an inline request.
pub const INLINE_BYTES_MAX: usize = 4 << 10;

/// The maximum length of a command name, known or not.
pub const NAME_BYTES_MAX: usize = 64;

/// The longest argument that can be skipped. Redis accepts none longer.
const ARGUMENT_BYTES_MAX: usize = 512 << 20;

/// The shortest argument: `$0 CRLF CRLF`.
const ARGUMENT_BYTES_MIN: usize = 6;

/// The maximum number of digits in a length prefix.
const DIGITS_MAX: usize = 10;

/// The span capacity that is retained between requests.
const ARGUMENTS_KEPT: usize = 64;

/// Most requests have at most so many arguments.
const FEW_ARGUMENTS: usize = 16;

/// An argument's byte range within its request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Span {
    start: u32,
    end: u32,
}

/// The arguments of a request, its name first.
#[derive(Clone, Copy)]
pub struct Args<'a> {
    bytes: &'a [u8],
    spans: &'a [Span],
}

impl<'a> Args<'a> {
    /// Lends out arguments that are stored as their number and that many [parts](Reader::part). `None` if they are malformed.
    #[inline]
    pub fn of_parts<T>(bytes: &[u8], borrow: impl FnOnce(Args<'_>) -> T) -> Option<T> {
        let mut reader = Reader(bytes);
        let count = (reader.u32().ok()? as usize).min(bytes.len());
        let (mut few, mut many) = ([Span::default(); FEW_ARGUMENTS], Vec::new());
        let spans = few.get_mut(..count).unwrap_or_else(|| {
            many.resize(count, Span::default());
            &mut many
        });
        for span in &mut *spans {
            let length = reader.part().ok()?.len() as u32;
            span.end = (bytes.len() - reader.0.len()) as u32;
            span.start = span.end - length;
        }
        Some(borrow(Args { bytes, spans }))
    }

    #[inline]
    pub fn len(self) -> usize {
        self.spans.len()
    }

    /// The argument at `index`, or an empty slice if out of range.
    #[inline]
    pub fn get(self, index: usize) -> &'a [u8] {
        let span = self.spans.get(index);
        let bytes = span.and_then(|span| self.bytes.get(span.start as usize..span.end as usize));
        bytes.unwrap_or_default()
    }

    /// The arguments from `index` on.
    #[inline]
    pub fn from(self, index: usize) -> impl Iterator<Item = &'a [u8]> + Clone {
        (index..self.len()).map(move |index| self.get(index))
    }

    /// The length of the request up to the end of its last argument.
    #[inline]
    pub fn size(self) -> usize {
        self.spans.last().map_or(0, |span| span.end as usize)
    }

    /// The memory that a copy takes.
    pub fn held(self) -> usize {
        self.size() + size_of_val(self.spans)
    }

    /// Drops the first `count` arguments.
    pub fn without(self, count: usize) -> Self {
        let spans = self.spans.get(count..).unwrap_or_default();
        Self { spans, ..self }
    }

    /// Keeps the first `count` arguments.
    pub fn first(self, count: usize) -> Self {
        let spans = &self.spans[..count.min(self.len())];
        Self { spans, ..self }
    }
}

/// A copy of a request's arguments that outlives the input buffer.
#[derive(Debug)]
pub struct OwnedArgs {
    bytes: Box<[u8]>,
    spans: Box<[Span]>,
}

impl OwnedArgs {
    pub fn new(args: Args<'_>) -> Self {
        Self {
            bytes: args.bytes.get(..args.size()).unwrap_or_default().into(),
            spans: args.spans.into(),
        }
    }

    pub fn get(&self) -> Args<'_> {
        Args {
            bytes: &self.bytes,
            spans: &self.spans,
        }
    }

    /// Memory use in bytes.
    pub fn held(&self) -> usize {
        self.bytes.len() + size_of_val(&*self.spans)
    }
}

/// Arguments that are put together one by one. The caller keeps their size below 4 GiB.
#[derive(Debug, Default)]
pub struct ArgsBuffer {
    bytes: Vec<u8>,
    spans: Vec<Span>,
}

impl ArgsBuffer {
    pub fn clear(&mut self) {
        self.bytes.clear();
        self.spans.clear();
    }

    pub fn push(&mut self, argument: &[u8]) {
        let start = self.bytes.len() as u32;
        self.bytes.extend_from_slice(argument);
        let end = self.bytes.len() as u32;
        self.spans.push(Span { start, end });
    }

    pub fn get(&self) -> Args<'_> {
        Args {
            bytes: &self.bytes,
            spans: &self.spans,
        }
    }

    /// Memory use in bytes.
    pub fn held(&self) -> usize {
        self.bytes.capacity() + self.spans.capacity() * size_of::<Span>()
    }
}

/// Copies of the arguments of many requests, in few allocations.
#[derive(Debug, Default)]
pub struct ArgsList {
    /// The chunks that are full, and the memory that they take.
    full: (Vec<Vec<u8>>, usize),
    last: Vec<u8>,
    spans: Vec<Span>,
    /// For each request: its chunk, where it begins in that, and where in `spans`.
    starts: Vec<(u32, u32, usize)>,
}

/// A chunk of an [`ArgsList`] takes no further request beyond this size. Growing copies it, which holds the core.
const CHUNK_BYTES: usize = 1 << 20;

impl ArgsList {
    pub fn push(&mut self, args: Args<'_>) {
        let (full, full_bytes) = &mut self.full;
        if !self.last.is_empty() && self.last.len() + args.size() > CHUNK_BYTES {
            *full_bytes += self.last.capacity();
            full.push(std::mem::take(&mut self.last));
        }
        let len = self.last.len() + args.size();
        if len > self.last.capacity() {
            let capacity = (2 * self.last.capacity()).min(CHUNK_BYTES).max(len);
            self.last.reserve_exact(capacity - self.last.len());
        }
        (self.starts).push((full.len() as u32, self.last.len() as u32, self.spans.len()));
        self.last.extend_from_slice(&args.bytes[..args.size()]);
        self.spans.extend_from_slice(args.spans);
    }

    /// The request at `index`, which must have been pushed.
    pub fn get(&self, index: usize) -> Args<'_> {
        let (chunk, start, spans) = self.starts[index];
        let chunk = self.full.0.get(chunk as usize).unwrap_or(&self.last);
        let next = self.starts.get(index + 1);
        Args {
            bytes: &chunk[start as usize..],
            spans: &self.spans[spans..next.map_or(self.spans.len(), |next| next.2)],
        }
    }

    /// Memory use in bytes. It never falls, because a connection takes less for its next transaction, and ends its turn.
    pub fn held(&self) -> usize {
        self.full.1
            + self.last.capacity()
            + self.spans.capacity() * size_of::<Span>()
            + self.starts.capacity() * size_of::<(u32, u32, usize)>()
    }
}

/// Parses an integer.
///
/// # Errors
///
/// If it is malformed or out of range.
pub fn integer(text: &[u8]) -> Result<i64, Error> {
    let number = decimal(text).and_then(|it| it.try_into().ok());
    number.ok_or_else(Error::not_an_integer)
}

/// The result of [`Parser::parse`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Parsed {
    /// A complete request of this length.
    Whole(usize),
    /// An incomplete request that needs at least this many bytes in total.
    Part(usize),
    /// The request exceeds the size limit. It can be skipped.
    TooLong,
    /// Discard this many bytes of a skipped request. Some may not have arrived yet.
    PassedOver(usize),
}

/// The next element expected while skipping a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Rest {
    Argument,
    LineEnd,
}

/// A protocol error.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Malformed {
    #[error("invalid multibulk length, not 0 to {ARGUMENTS_MAX}")]
    ArrayLength,
    #[error("invalid bulk length")]
    ArgumentLength,
    #[error("expected '$', got '{}'", .0.escape_ascii())]
    NoBulkString(u8),
    #[error("expected CRLF after bulk string")]
    NoLineEnd,
    /// See [`INLINE_BYTES_MAX`].
    #[error("inline request is too long")]
    TooLong,
    #[error("unbalanced quotes in request, or a backslash in them")]
    Quotes,
    #[error("this port speaks the protocol of Redis, not HTTP")]
    Http,
}

/// Parses one request at a time.
#[derive(Debug, Default)]
pub struct Parser {
    /// The arguments of the request so far.
    spans: Vec<Span>,
    /// The number of arguments still expected.
    missing: usize,
    /// The offset at which parsing resumes; 0 between requests.
    at: usize,
    /// The length of the argument that has made the last request too long; 0 if their number has.
    too_long_bytes: u32,
    /// Set while skipping a request.
    rest: Option<Rest>,
}

impl Parser {
    /// Parses the first request in `bytes`. After [`Parsed::Part`], call again with the same bytes
    /// plus the new input.
    ///
    /// # Errors
    ///
    /// [`Malformed`]. Framing is then lost, and parsing cannot continue.
    #[inline]
    pub fn parse(&mut self, bytes: &[u8], bytes_max: usize) -> Result<Parsed, Malformed> {
        if self.at == 0
            && self.rest.is_none()
            && let Some(length) = self.parse_whole(&bytes[..bytes.len().min(bytes_max)])
        {
            return Ok(Parsed::Whole(length));
        }
        self.parse_in_steps(bytes, bytes_max)
    }

    /// The common case: an array that has arrived whole and is within all limits. Returns its
    /// length. Anything else is left to [`Parser::parse_in_steps`].
    fn parse_whole(&mut self, bytes: &[u8]) -> Option<usize> {
        let (count, mut rest) = short_length(b'*', bytes)?;
        self.spans.clear();
        for index in 0..count {
            let (argument, behind) = bulk_string(rest)?;
            if index == 0 && argument.len() > NAME_BYTES_MAX {
                return None;
            }
            let end = bytes.len() - behind.len() - 2;
            self.add(end - argument.len(), end);
            rest = behind;
        }
        Some(bytes.len() - rest.len())
    }

    /// Parses any request, as far as it has arrived.
    #[inline(never)]
    fn parse_in_steps(&mut self, bytes: &[u8], bytes_max: usize) -> Result<Parsed, Malformed> {
        if self.at == 0 {
            if self.rest.is_some() {
                return self.parse_rest(bytes);
            }
            self.spans.clear();
            if bytes.first() != Some(&b'*') {
                return self.parse_inline(bytes);
            }
            let count = number(bytes, 1).map_err(|_| Malformed::ArrayLength)?;
            let Some((count, at)) = count else {
                return Ok(Parsed::Part(bytes.len() + 1));
            };
            // Like Redis, ignore arrays of zero or negative length.
            self.missing = usize::try_from(count).unwrap_or(0);
            if self.missing > ARGUMENTS_MAX {
                return Err(Malformed::ArrayLength);
            }
            self.at = at;
            // Do not trust the declared count: reserve only for what can have arrived.
            self.spans
                .reserve(self.missing.min(bytes.len() / ARGUMENT_BYTES_MIN));
        }
        while self.missing > 0 {
            // The name is parsed first, so that the caller can choose another limit.
            if self.at + self.missing * ARGUMENT_BYTES_MIN > bytes_max && !self.spans.is_empty() {
                self.too_long_bytes = 0;
                return Ok(Parsed::TooLong);
            }
            let least =
                |end: usize| Ok(Parsed::Part(end + (self.missing - 1) * ARGUMENT_BYTES_MIN));
            match bytes.get(self.at) {
                Some(b'$') => {}
                None => return least(self.at + ARGUMENT_BYTES_MIN),
                Some(&byte) => return Err(Malformed::NoBulkString(byte)),
            }
            let length = number(bytes, self.at + 1).map_err(|_| Malformed::ArgumentLength)?;
            let Some((length, start)) = length else {
                return least(bytes.len() + 1);
            };
            let length_max = match self.spans.len() {
                0 => NAME_BYTES_MAX,
                _ => ARGUMENT_BYTES_MAX,
            };
            let length = usize::try_from(length).ok();
            let length = length.filter(|&length| length <= length_max);
            let end = start + length.ok_or(Malformed::ArgumentLength)?;
            if end + 2 > bytes_max {
                self.too_long_bytes = (end - start) as u32;
                return Ok(Parsed::TooLong);
            }
            match bytes.get(end..end + 2) {
                Some(b"\r\n") => {}
                None => return least(end + 2),
                Some(_) => return Err(Malformed::NoLineEnd),
            }
            if self.spans.len() == self.spans.capacity() {
                // The budget counts the capacity, so it never exceeds the arguments.
                self.spans.reserve_exact(self.missing.min(self.spans.len()));
            }
            self.add(start, end);
            self.missing -= 1;
            self.at = end + 2;
        }
        Ok(Parsed::Whole(std::mem::take(&mut self.at)))
    }

    /// Abandons a partial request and returns the number of bytes parsed so far. The remainder is
    /// reported as [`Parsed::PassedOver`].
    pub fn pass_over(&mut self) -> usize {
        self.rest = Some(Rest::Argument);
        std::mem::take(&mut self.at)
    }

    #[cold]
    fn parse_rest(&mut self, bytes: &[u8]) -> Result<Parsed, Malformed> {
        let mut at = 0;
        while let Some(rest) = self.rest {
            at = match (rest, bytes.get(at..)) {
                (Rest::Argument, Some([b'$', ..])) => {
                    let length = number(bytes, at + 1).map_err(|_| Malformed::ArgumentLength)?;
                    let Some((length, start)) = length else {
                        break;
                    };
                    let length = usize::try_from(length).ok();
                    let length = length.filter(|&length| length <= ARGUMENT_BYTES_MAX);
                    self.rest = Some(Rest::LineEnd);
                    start + length.ok_or(Malformed::ArgumentLength)?
                }
                (Rest::LineEnd, Some([b'\r', b'\n', ..])) => {
                    self.missing -= 1;
                    self.rest = (self.missing > 0).then_some(Rest::Argument);
                    at + 2
                }
                (_, None | Some([] | [b'\r'])) => break,
                (Rest::Argument, Some([byte, ..])) => return Err(Malformed::NoBulkString(*byte)),
                (Rest::LineEnd, _) => return Err(Malformed::NoLineEnd),
            };
        }
        Ok(match at {
            0 => Parsed::Part(bytes.len() + 1),
            _ => Parsed::PassedOver(at),
        })
    }

    /// The declared argument count of the current request.
    pub fn announced(&self) -> usize {
        self.spans.len() + self.missing
    }

    /// After [`Parsed::TooLong`], the length of the argument that did not fit.
    pub fn too_long_bytes(&self) -> usize {
        self.too_long_bytes as usize
    }

    /// Whether a request has its name, and lacks arguments after the one that is arriving, or that is the last of many.
    #[inline]
    pub fn awaits_arguments(&self) -> bool {
        let has_others = self.missing > 1 || self.spans.len() >= FEW_ARGUMENTS;
        self.at > 0 && has_others && !self.spans.is_empty()
    }

    /// The arguments of the last parsed request, which `bytes` must start with.
    #[inline]
    pub fn args<'a>(&'a self, bytes: &'a [u8]) -> Args<'a> {
        let spans = &self.spans;
        Args { bytes, spans }
    }

    /// Bytes allocated beyond the capacity retained for small requests.
    #[inline]
    pub fn held(&self) -> usize {
        self.spans.capacity().saturating_sub(ARGUMENTS_KEPT) * size_of::<Span>()
    }

    /// Frees the memory allocated for a large request.
    #[inline]
    pub fn shrink(&mut self) {
        if self.spans.capacity() > ARGUMENTS_KEPT && self.at == 0 {
            self.spans = Vec::new();
        }
    }

    #[inline]
    fn add(&mut self, start: usize, end: usize) {
        // Requests are shorter than 4 GiB.
        let [start, end] = [start as u32, end as u32];
        self.spans.push(Span { start, end });
    }

    fn parse_inline(&mut self, bytes: &[u8]) -> Result<Parsed, Malformed> {
        let line = &bytes[..bytes.len().min(INLINE_BYTES_MAX)];
        let Some(end) = memchr::memchr(b'\n', line) else {
            return match bytes.len() {
                INLINE_BYTES_MAX.. => Err(Malformed::TooLong),
                received => Ok(Parsed::Part(received + 1)),
            };
        };
        let mut at = 0;
        while at < end {
            match bytes[at] {
                byte if byte.is_ascii_whitespace() => at += 1,
                quote @ (b'"' | b'\'') => {
                    let quoted = &bytes[at + 1..end];
                    let length = memchr::memchr2(quote, b'\\', quoted);
                    let closed = length.filter(|&length| quoted[length] == quote);
                    let close = at + 1 + closed.ok_or(Malformed::Quotes)?;
                    self.add(at + 1, close);
                    at = close + 1;
                }
                _ => {
                    let word = &bytes[at..end];
                    let length = word.iter().position(u8::is_ascii_whitespace);
                    let length = length.unwrap_or(word.len());
                    self.add(at, at + length);
                    at += length;
                }
            }
        }
        // Block cross-protocol attacks: a web page can send HTTP with commands in the body.
        let last = self.args(bytes).get(self.spans.len().saturating_sub(1));
        let field = self.args(bytes).get(0);
        if last.starts_with(b"HTTP/") || field.eq_ignore_ascii_case(b"host:") {
            return Err(Malformed::Http);
        }
        Ok(Parsed::Whole(end + 1))
    }
}

/// For speed only: guesses the first key of each request in `bytes`.
#[inline]
pub fn keys_to_prefetch(bytes: &[u8]) -> impl Iterator<Item = &[u8]> {
    let (mut rest, mut unread) = (bytes, 0);
    std::iter::from_fn(move || {
        // The rest of a request is skipped only when the next key is wanted: an MGET is long.
        for _ in 0..unread {
            rest = bulk_string(rest)?.1;
        }
        let (arguments, behind) = short_length(b'*', rest)?;
        let (_name, behind) = bulk_string(behind)?;
        let (key, behind) = bulk_string(behind)?;
        (rest, unread) = (behind, arguments.saturating_sub(2));
        Some(key)
    })
}

/// Splits off a whole bulk string of up to 9,999 bytes.
#[inline(always)]
fn bulk_string(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (length, rest) = short_length(b'$', bytes)?;
    let (string, rest) = rest.split_at_checked(length)?;
    Some((string, rest.strip_prefix(b"\r\n")?))
}

/// Splits off a line with the type `kind` and a length of up to four digits. `bytes` must be as long
/// as the longest such line, which spares further bounds checks.
#[inline(always)]
fn short_length(kind: u8, bytes: &[u8]) -> Option<(usize, &[u8])> {
    let line = bytes.first_chunk::<7>()?;
    if line[0] != kind {
        return None;
    }
    let mut length = 0;
    for at in 1..5 {
        let digit = line[at].wrapping_sub(b'0');
        if digit > 9 {
            return None;
        }
        length = 10 * length + usize::from(digit);
        if line[at + 1..at + 3] == *b"\r\n" {
            return Some((length, &bytes[at + 3..]));
        }
    }
    None
}

/// A malformed length prefix.
struct NoNumber;

/// Parses a number and CRLF at `start`. Returns the number and the offset of the next line, or
/// `None` if the line is incomplete.
fn number(bytes: &[u8], start: usize) -> Result<Option<(i64, usize)>, NoNumber> {
    let is_negative = bytes.get(start) == Some(&b'-');
    let digits = start + usize::from(is_negative);
    let mut number = 0;
    let mut at = digits;
    while let Some(&byte) = bytes.get(at) {
        if byte == b'\r' {
            return match bytes.get(at + 1) {
                None => Ok(None),
                Some(b'\n') if at > digits => {
                    let number = if is_negative { -number } else { number };
                    Ok(Some((number, at + 2)))
                }
                Some(_) => Err(NoNumber),
            };
        }
        let digit = byte.wrapping_sub(b'0');
        if digit > 9 || at == digits + DIGITS_MAX {
            return Err(NoNumber);
        }
        number = 10 * number + i64::from(digit);
        at += 1;
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use super::*;

    const BYTES_MAX: usize = 1 << 20;

    fn parse(bytes: &[u8]) -> Result<(Parsed, Vec<Vec<u8>>), Malformed> {
        let mut parser = Parser::default();
        let parsed = parser.parse(bytes, BYTES_MAX)?;
        let args = parser.args(bytes).from(0).map(<[u8]>::to_vec);
        Ok((parsed, args.collect()))
    }

    fn words(bytes: &[u8]) -> Vec<Vec<u8>> {
        let (parsed, words) = parse(bytes).unwrap();
        assert_eq!(parsed, Parsed::Whole(bytes.len()));
        words
    }

    #[test]
    fn a_request_is_an_array_of_strings_or_a_typed_line() {
        for request in [
            &b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$3\r\na b\r\n"[..],
            b"SET  k 'a b'\r\n",
            b"SET k \"a b\"\n",
        ] {
            assert_eq!(words(request), [&b"SET"[..], b"k", b"a b"]);
        }
        for empty in [&b"\r\n"[..], b"*0\r\n", b"*-1\r\n"] {
            assert_eq!(words(empty), Vec::<Vec<u8>>::new());
        }
    }

    #[test]
    fn what_arrives_byte_by_byte_is_read_as_if_it_came_at_once() {
        let whole = b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$10\r\n0123456789\r\n";
        let mut parser = Parser::default();
        for end in 0..whole.len() {
            match parser.parse(&whole[..end], BYTES_MAX) {
                Ok(Parsed::Part(needed)) => assert!((end + 1..=whole.len()).contains(&needed)),
                other => panic!("{end}: {other:?}"),
            }
        }
        let parsed = parser.parse(whole, BYTES_MAX);
        assert_eq!(parsed, Ok(Parsed::Whole(whole.len())));
        assert_eq!(parser.args(whole).get(2), b"0123456789");
    }

    proptest::proptest! {
        #[test]
        fn the_common_case_is_parsed_as_any_other(
            lengths in proptest::collection::vec(proptest::prop_oneof![0..70_usize, 95..105_usize, 9_995..10_005_usize], 0..4),
            damage in proptest::option::of((0..80_usize, proptest::sample::select(&b"*$-019\r\nx"[..]))),
            cut in 0..8_usize,
            slack in -8..8_isize,
        ) {
            let strings = lengths.iter().map(|&length| format!("${length}\r\n{}\r\n", "1".repeat(length)));
            let mut bytes = format!("*{}\r\n{}", lengths.len(), String::from_iter(strings)).into_bytes();
            let bytes_max = bytes.len().saturating_add_signed(slack);
            bytes.extend_from_slice(b"*1\r\n");
            bytes.truncate(bytes.len() - cut);
            if let Some((at, byte)) = damage && at < bytes.len() {
                bytes[at] = byte;
            }
            let (mut parser, mut reference) = (Parser::default(), Parser::default());
            assert_eq!(parser.parse(&bytes, bytes_max), reference.parse_in_steps(&bytes, bytes_max));
            assert_eq!(format!("{parser:?}"), format!("{reference:?}"));
        }
    }

    #[test]
    fn the_keys_of_pipelined_requests_are_guessed() {
        let set = format!(
            "*3\r\n$3\r\nSET\r\n$3\r\none\r\n$100\r\n{}\r\n",
            "v".repeat(100)
        );
        let requests = set + "*2\r\n$3\r\nGET\r\n$3\r\ntwo\r\n*2\r\n$3\r\nGET\r\n$3\r\ncu";
        assert_eq!(
            Vec::from_iter(keys_to_prefetch(requests.as_bytes())),
            [b"one", b"two"]
        );
    }

    #[test]
    fn a_long_value_is_not_looked_at_before_it_is_there() {
        let (parsed, _) = parse(b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$1000\r\n0").unwrap();
        assert_eq!(parsed, Parsed::Part(4 + 9 + 7 + 7 + 1000 + 2));
    }

    #[test]
    fn what_is_no_request_is_refused_as_soon_as_that_is_known() {
        for (bytes, expected) in [
            (&b"*2147483648\r\n"[..], Malformed::ArrayLength),
            (b"*16777217\r\n", Malformed::ArrayLength),
            (b"*99999999999", Malformed::ArrayLength),
            (b"*\r\n", Malformed::ArrayLength),
            (b"*1\r\n*1\r\n*1\r\n", Malformed::NoBulkString(b'*')),
            (b"*1\r\n$-1\r\n", Malformed::ArgumentLength),
            (b"*1\r\n$x", Malformed::ArgumentLength),
            (b"*1\r\n$65\r\n", Malformed::ArgumentLength),
            (
                b"*2\r\n$1\r\na\r\n$536870913\r\n",
                Malformed::ArgumentLength,
            ),
            (b"*1\r\n$1\r\nabc", Malformed::NoLineEnd),
            (b"GET 'a\r\n", Malformed::Quotes),
            (b"GET \"a\\n\"\r\n", Malformed::Quotes),
            (b"POST /v1 HTTP/1.1\r\n", Malformed::Http),
            (b"Host: localhost\r\n", Malformed::Http),
            (&[b'a'; INLINE_BYTES_MAX], Malformed::TooLong),
        ] {
            assert_eq!(parse(bytes), Err(expected), "{}", bytes.escape_ascii());
        }
    }
}
