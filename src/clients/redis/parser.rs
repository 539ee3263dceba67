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

use std::fmt;

/// How many arguments a request may have, its name included.
pub const ARGUMENTS_MAX: usize = 1 << 16;

/// How long a request may be that is typed by hand.
pub const INLINE_BYTES_MAX: usize = 4 << 10;

/// How long the name of a command may be, whether there is one or not.
pub const NAME_BYTES_MAX: usize = 64;

/// The longest argument that is passed over; Redis takes none that is longer.
const ARGUMENT_BYTES_MAX: usize = 512 << 20;

/// The shortest argument: `$0 CRLF CRLF`.
const ARGUMENT_BYTES_MIN: usize = 6;

/// The longest number in front of an array or an argument: more digits are refused.
const DIGITS_MAX: usize = 10;

/// The places of this many arguments are kept for the next request.
const ARGUMENTS_KEPT: usize = 64;

/// Where an argument stands, counted from the beginning of its request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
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
    /// How many there are.
    #[inline]
    pub fn len(self) -> usize {
        self.spans.len()
    }

    /// The argument numbered `index`; empty if there is none.
    #[inline]
    pub fn get(self, index: usize) -> &'a [u8] {
        let span = self.spans.get(index);
        let bytes = span.and_then(|span| self.bytes.get(span.start as usize..span.end as usize));
        bytes.unwrap_or_default()
    }

    /// Those from the one numbered `index` on.
    pub fn from(self, index: usize) -> impl Iterator<Item = &'a [u8]> + Clone {
        (index..self.len()).map(move |index| self.get(index))
    }

    /// The same without the first `count`.
    pub fn without(self, count: usize) -> Self {
        let spans = self.spans.get(count..).unwrap_or_default();
        Self { spans, ..self }
    }

    /// The first `count` of them.
    pub fn first(self, count: usize) -> Self {
        let spans = &self.spans[..count.min(self.len())];
        Self { spans, ..self }
    }
}

/// The arguments of a request that has left the input.
#[derive(Debug)]
pub struct OwnedArgs {
    bytes: Box<[u8]>,
    spans: Box<[Span]>,
}

impl OwnedArgs {
    /// Copies them.
    pub fn new(args: Args<'_>) -> Self {
        let end = args.spans.last().map_or(0, |span| span.end as usize);
        Self {
            bytes: args.bytes.get(..end).unwrap_or_default().into(),
            spans: args.spans.into(),
        }
    }

    /// Puts arguments together.
    pub fn of(parts: &[impl AsRef<[u8]>]) -> Self {
        let mut bytes = Vec::new();
        let spans = parts.iter().map(|part| {
            let start = bytes.len() as u32;
            bytes.extend_from_slice(part.as_ref());
            let end = bytes.len() as u32;
            Span { start, end }
        });
        let spans = spans.collect();
        Self {
            bytes: bytes.into(),
            spans,
        }
    }

    /// The arguments.
    pub fn get(&self) -> Args<'_> {
        Args {
            bytes: &self.bytes,
            spans: &self.spans,
        }
    }

    /// How much memory they take.
    pub fn held(&self) -> usize {
        self.bytes.len() + size_of_val(&*self.spans)
    }
}

/// What has arrived of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Parsed {
    /// All of it, which is so many bytes.
    Whole(usize),
    /// A part: it is not whole with fewer bytes than this.
    Part(usize),
    /// More bytes than a node takes. It can be passed over.
    TooLong,
    /// So many bytes, also of those that have yet to arrive, of what is passed over.
    PassedOver(usize),
}

/// What comes next of a request that is passed over.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Rest {
    Argument,
    LineEnd,
}

/// These bytes are no request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Malformed {
    /// An array was announced that is too long, or with something that is no number.
    ArrayLength,
    /// The same for an argument.
    ArgumentLength,
    /// An argument that is no bulk string.
    NoBulkString(u8),
    /// An argument that does not end where it should.
    NoLineEnd,
    /// A typed request without an end.
    TooLong,
    /// Quotes in a typed request that are not closed, or have a backslash.
    Quotes,
    /// A request of HTTP.
    Http,
}

impl fmt::Display for Malformed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::ArrayLength => {
                write!(f, "invalid multibulk length, not 0 to {ARGUMENTS_MAX}")
            }
            Self::ArgumentLength => f.write_str("invalid bulk length"),
            Self::NoBulkString(byte) => {
                write!(f, "expected '$', got '{}'", byte.escape_ascii())
            }
            Self::NoLineEnd => f.write_str("an argument does not end as its length says"),
            Self::TooLong => f.write_str("the line is longer than this node takes"),
            Self::Quotes => f.write_str("unbalanced quotes in request, or a backslash in them"),
            Self::Http => f.write_str("this port speaks the protocol of Redis, not HTTP"),
        }
    }
}

/// Reads requests one after the other.
#[derive(Debug, Default)]
pub struct Parser {
    /// The arguments of the request so far.
    spans: Vec<Span>,
    /// How many are yet to come.
    missing: usize,
    /// Up to where its bytes were understood; 0 before it begins.
    at: usize,
    /// Set while a request is passed over.
    rest: Option<Rest>,
}

impl Parser {
    /// Reads the request that `bytes` begin with. While it is a part, the same bytes with more behind them are to come.
    ///
    /// # Errors
    ///
    /// [`Malformed`], after which nothing can be found any more.
    #[inline]
    pub fn parse(&mut self, bytes: &[u8], bytes_max: usize) -> Result<Parsed, Malformed> {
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
            // As Redis does, it passes over arrays of no length, and of less.
            self.missing = usize::try_from(count).unwrap_or(0);
            if self.missing > ARGUMENTS_MAX {
                return Err(Malformed::ArrayLength);
            }
            self.at = at;
            // As many as can have arrived, not as many as are announced.
            self.spans
                .reserve(self.missing.min(bytes.len() / ARGUMENT_BYTES_MIN));
        }
        while self.missing > 0 {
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
                return Ok(Parsed::TooLong);
            }
            match bytes.get(end..end + 2) {
                Some(b"\r\n") => {}
                None => return least(end + 2),
                Some(_) => return Err(Malformed::NoLineEnd),
            }
            self.add(start, end);
            self.missing -= 1;
            self.at = end + 2;
        }
        Ok(Parsed::Whole(std::mem::take(&mut self.at)))
    }

    /// Gives up the request of which a part was found, and says how many bytes that part has. What follows of it is
    /// [`Parsed::PassedOver`].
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

    /// How many arguments the request has that is being read, those included that have yet to arrive.
    pub fn announced(&self) -> usize {
        self.spans.len() + self.missing
    }

    /// The arguments of the request that was found last, at the beginning of `bytes`.
    #[inline]
    pub fn args<'a>(&'a self, bytes: &'a [u8]) -> Args<'a> {
        let spans = &self.spans;
        Args { bytes, spans }
    }

    /// What it holds beside what is kept for small requests.
    pub fn held(&self) -> usize {
        self.spans.capacity().saturating_sub(ARGUMENTS_KEPT) * size_of::<Span>()
    }

    /// Gives back what a large request took.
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
        // A web page can have a browser send these, with commands behind them.
        let last = self.args(bytes).get(self.spans.len().saturating_sub(1));
        let field = self.args(bytes).get(0);
        if last.starts_with(b"HTTP/") || field.eq_ignore_ascii_case(b"host:") {
            return Err(Malformed::Http);
        }
        Ok(Parsed::Whole(end + 1))
    }
}

/// For speed only: what look like the first keys of the requests that `bytes` begin with.
pub fn keys_to_prefetch(bytes: &[u8]) -> impl Iterator<Item = &[u8]> {
    let (mut at, mut unread) = (0, 0);
    std::iter::from_fn(move || {
        let argument = |at: usize| {
            let (length, start) = number(bytes, at + 1).ok()??;
            let argument = bytes.get(start..start + usize::try_from(length).ok()?)?;
            Some((argument, start + argument.len() + 2))
        };
        // The rest of a request is skipped only when the next key is wanted: an MGET is long.
        while unread > 0 {
            at = argument(at)?.1;
            unread -= 1;
        }
        let (arguments, start) = match bytes.get(at)? {
            b'*' => number(bytes, at + 1).ok()??,
            _ => return None,
        };
        let (_, start) = argument(start)?;
        let (key, start) = argument(start)?;
        (at, unread) = (start, arguments - 2);
        Some(key)
    })
}

/// What stands where a number should.
struct NoNumber;

/// Reads the number and the line end that stand at `start`, and says where the next line begins; nothing while the line
/// is not whole.
#[inline(always)]
fn number(bytes: &[u8], start: usize) -> Result<Option<(i64, usize)>, NoNumber> {
    // Most numbers are the lengths of names and keys.
    match *bytes.get(start..).unwrap_or_default() {
        [ones @ b'0'..=b'9', b'\r', b'\n', ..] => Ok(Some(((ones - b'0').into(), start + 3))),
        [tens @ b'0'..=b'9', ones @ b'0'..=b'9', b'\r', b'\n', ..] => Ok(Some((
            (10 * (tens - b'0') + (ones - b'0')).into(),
            start + 4,
        ))),
        _ => any_number(bytes, start),
    }
}

fn any_number(bytes: &[u8], start: usize) -> Result<Option<(i64, usize)>, NoNumber> {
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

    #[test]
    fn a_long_value_is_not_looked_at_before_it_is_there() {
        let (parsed, _) = parse(b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$1000\r\n0").unwrap();
        assert_eq!(parsed, Parsed::Part(4 + 9 + 7 + 7 + 1000 + 2));
    }

    #[test]
    fn what_is_no_request_is_refused_as_soon_as_that_is_known() {
        for (bytes, expected) in [
            (&b"*2147483648\r\n"[..], Malformed::ArrayLength),
            (b"*65537\r\n", Malformed::ArrayLength),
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
