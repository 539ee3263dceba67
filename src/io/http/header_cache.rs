//! Caches the header fields of a connection, so that a head that repeats them is not parsed again.
//!
//! A client changes the request line and repeats its header fields byte for byte. So a connection keeps
//! the fields of its last request with the result of parsing them, and a head with the same fields costs
//! one comparison. (HPACK, RFC 7541, builds on the same habit.)
//!
//! ```text
//!  GET /v1/cache/key HTTP/1.1 CR LF │ Host: … CR LF … CR LF CR LF
//!  └ parsed here, else by            │ └ compared with the cached fields,
//!    [`parse_head`]                  │   up to and with the empty line
//! ```
//!
//! **Why this is safe.** The result of parsing fields depends only on their bytes, the version and the
//! limits, and [`parse_head`] reads no further than the empty line. Only fields that it accepted under
//! HTTP/1.1 are cached. A request line is parsed here only if it has the one form that everybody reads
//! alike: a known method, a space, a path of plain characters, a space, `HTTP/1.1`, CR LF. Everything
//! else goes to [`parse_head`], which decides what is refused and why. A property test and fuzzing compare
//! the two.
//!
//! **IDs.** Meshes and tracers give each request new IDs of the same length. [`parse_head`] never looks into the values of
//! [`ID_FIELDS`], so visible characters may replace visible characters there.
//!
//! **Who owns it.** One connection: it never compares with the credentials of another. It keeps the fields
//! of requests with a body and of those without, each up to [`FIELDS_BYTES_MAX`]; longer ones are parsed
//! each time. Fields that otherwise change with each request are cached less and less often.

use super::request::{BodyFraming, Head, Limits, Method, Rare, RequestError, parse_head};

/// The longest fields that are kept, with the empty line.
const FIELDS_BYTES_MAX: usize = 512;

/// The fields whose values differ from request to request.
const ID_FIELDS: [&str; 8] = [
    "traceparent",
    "x-request-id",
    "x-correlation-id",
    "x-amzn-trace-id",
    "b3",
    "x-b3-traceid",
    "x-b3-spanid",
    "x-b3-parentspanid",
];

/// What follows the target in a request line.
const LINE_END: &[u8] = b" HTTP/1.1\r\n";

#[derive(Debug, Default)]
pub struct HeaderCache {
    without_body: CachedFields,
    with_body: CachedFields,
}

/// Fields as received, and the result of parsing them.
#[derive(Debug, Default)]
struct CachedFields {
    /// With the empty line at the end.
    bytes: Vec<u8>,
    /// The values that may differ, in their order.
    ids: Box<[Span]>,
    parsed: Option<ParsedFields>,
    /// Heads with other fields since these were cached or matched.
    misses: u32,
}

/// What is in a [`Head`] besides the request line.
#[derive(Clone, Copy, Debug)]
struct ParsedFields {
    keep_alive: bool,
    asks_keep_alive: bool,
    expects_continue: bool,
    rare: Rare,
    body: BodyFraming,
    accept: Option<Span>,
    authorization: Option<Span>,
    consistency: Option<Span>,
    traceparent: Option<Span>,
}

/// Where in the fields a value stands.
#[derive(Clone, Copy, Debug)]
struct Span {
    start: u16,
    len: u16,
}

impl HeaderCache {
    /// Returns what [`parse_head`] returns, faster if the fields are cached. The limits must be the same
    /// each time.
    #[inline]
    pub fn parse_head<'b>(
        &mut self,
        buf: &'b [u8],
        limits: &Limits,
    ) -> Result<Option<Head<'b>>, RequestError> {
        if let Some(line) = Line::read(buf)
            && line.target_len <= limits.target_bytes_max
        {
            let cached = self.fields_of(line.method);
            if let Some(head) = cached.head(&line, buf)
                && head.len <= limits.head_bytes_max
            {
                cached.misses = 0;
                return Ok(Some(head));
            }
        }
        self.parse_and_cache(buf, limits)
    }

    fn parse_and_cache<'b>(
        &mut self,
        buf: &'b [u8],
        limits: &Limits,
    ) -> Result<Option<Head<'b>>, RequestError> {
        let parsed = parse_head(buf, limits)?;
        if let Some(head) = &parsed {
            self.fields_of(head.method).cache(head, buf);
        }
        Ok(parsed)
    }

    #[inline]
    fn fields_of(&mut self, method: Method) -> &mut CachedFields {
        match method {
            Method::Put | Method::Post => &mut self.with_body,
            _ => &mut self.without_body,
        }
    }
}

impl CachedFields {
    /// The head, if its fields are these.
    #[inline]
    fn head<'b>(&self, line: &Line<'b>, buf: &'b [u8]) -> Option<Head<'b>> {
        let parsed = self.parsed.as_ref()?;
        let fields = buf[line.len..].get(..self.bytes.len())?;
        if fields != self.bytes && !self.differ_only_in_ids(fields) {
            return None;
        }
        let value = |span: Option<Span>| {
            span.map(|span| {
                let start = usize::from(span.start);
                &fields[start..start + usize::from(span.len)]
            })
        };
        Some(Head {
            len: line.len + fields.len(),
            method: line.method,
            path: line.path,
            query: line.query,
            keep_alive: parsed.keep_alive,
            asks_keep_alive: parsed.asks_keep_alive,
            expects_continue: parsed.expects_continue,
            body: parsed.body,
            accept: value(parsed.accept),
            authorization: value(parsed.authorization),
            consistency: value(parsed.consistency),
            traceparent: value(parsed.traceparent),
            rare: parsed.rare,
        })
    }

    /// `fields` are as long as the cached ones.
    #[inline(never)]
    fn differ_only_in_ids(&self, fields: &[u8]) -> bool {
        let mut at = 0;
        for id in &self.ids {
            let (start, end) = (usize::from(id.start), usize::from(id.start + id.len));
            if fields[at..start] != self.bytes[at..start] || !is_visible(&fields[start..end]) {
                return false;
            }
            at = end;
        }
        fields[at..] == self.bytes[at..]
    }

    /// Caches the fields of a parsed head, less often while they keep changing.
    fn cache(&mut self, head: &Head<'_>, buf: &[u8]) {
        self.misses = self.misses.saturating_add(1);
        // After the first, second, fourth … that differs.
        if !self.misses.is_power_of_two() {
            return;
        }
        // A line end before the request line is no part of it.
        let skipped = buf
            .iter()
            .take_while(|&&byte| b"\r\n".contains(&byte))
            .count();
        let Some(line_end) = memchr::memchr(b'\n', &buf[skipped..head.len]) else {
            return;
        };
        let is_current = buf[..skipped + line_end].ends_with(b" HTTP/1.1\r");
        let fields = &buf[skipped + line_end + 1..head.len];
        if !is_current || fields.len() > FIELDS_BYTES_MAX {
            return;
        }
        // Exactly as large as needed: no budget has this memory.
        self.bytes = fields.to_vec();
        let ids = fields.split(|&byte| byte == b'\n').filter_map(id_in);
        self.ids = ids.filter_map(|id| Span::of(id, fields)).collect();
        self.parsed = ParsedFields::of(head, fields);
    }
}

/// The value in a line, if that is one of [`ID_FIELDS`].
fn id_in(line: &[u8]) -> Option<&[u8]> {
    let (name, rest) = line.split_at(memchr::memchr(b':', line)?);
    let value = rest[1..].trim_ascii();
    let is_id = ID_FIELDS
        .iter()
        .any(|it| name.eq_ignore_ascii_case(it.as_bytes()));
    (is_id && !value.is_empty() && is_visible(value)).then_some(value)
}

/// Without a branch for each byte, so that the compiler can check many at once.
#[inline]
fn is_visible(bytes: &[u8]) -> bool {
    bytes
        .iter()
        .fold(true, |all, byte| all & byte.is_ascii_graphic())
}

impl ParsedFields {
    /// `None` if a value lies outside the fields.
    fn of(head: &Head<'_>, fields: &[u8]) -> Option<Self> {
        let span = |value: Option<&[u8]>| match value {
            None => Some(None),
            Some(value) => Span::of(value, fields).map(Some),
        };
        Some(Self {
            keep_alive: head.keep_alive,
            asks_keep_alive: head.asks_keep_alive,
            expects_continue: head.expects_continue,
            rare: head.rare,
            body: head.body,
            accept: span(head.accept)?,
            authorization: span(head.authorization)?,
            consistency: span(head.consistency)?,
            traceparent: span(head.traceparent)?,
        })
    }
}

impl Span {
    fn of(value: &[u8], fields: &[u8]) -> Option<Self> {
        // An empty value may stand anywhere.
        let start = match value {
            [] => 0,
            value => (value.as_ptr() as usize).checked_sub(fields.as_ptr() as usize)?,
        };
        let len = value.len();
        (start + len <= fields.len()).then_some(Self {
            start: u16::try_from(start).ok()?,
            len: u16::try_from(len).ok()?,
        })
    }
}

/// A request line of the plain form.
struct Line<'b> {
    method: Method,
    path: &'b [u8],
    query: Option<&'b [u8]>,
    target_len: usize,
    /// Including CR LF.
    len: usize,
}

impl<'b> Line<'b> {
    /// `None` if it has another form or is incomplete.
    #[inline]
    fn read(buf: &'b [u8]) -> Option<Self> {
        let (method, from) = match buf {
            [b'G', b'E', b'T', b' ', b'/', ..] => (Method::Get, 4),
            [b'P', b'U', b'T', b' ', b'/', ..] => (Method::Put, 4),
            [b'H', b'E', b'A', b'D', b' ', b'/', ..] => (Method::Head, 5),
            [b'P', b'O', b'S', b'T', b' ', b'/', ..] => (Method::Post, 5),
            [b'D', b'E', b'L', b'E', b'T', b'E', b' ', b'/', ..] => (Method::Delete, 7),
            _ => return None,
        };
        let rest = &buf[from..];
        let (end, question) = target_end(rest)?;
        if !rest[end..].starts_with(LINE_END) {
            return None;
        }
        let (path, query) = match question {
            None => (&rest[..end], None),
            Some(at) => (&rest[..at], Some(&rest[at + 1..end])),
        };
        Some(Self {
            method,
            path,
            query,
            target_len: end,
            len: from + end + LINE_END.len(),
        })
    }
}

/// Finds the end of a target, the first byte that may not stand in one (all but `!` to `~`, and `#`), and
/// the first `?`. Reads eight bytes at a time; `None` if the last whole eight have no end.
#[inline]
fn target_end(bytes: &[u8]) -> Option<(usize, Option<usize>)> {
    const ONES: u64 = u64::from_ne_bytes([1; 8]);
    const HIGH: u64 = ONES << 7;
    // Sets the high bit of each byte whose low seven bits equal `byte`.
    let equal = |word: u64, byte: u8| {
        let differs = (word ^ (ONES * u64::from(byte))) | HIGH;
        !(differs - ONES) & HIGH
    };
    let mut question = None;
    for (number, chunk) in bytes.as_chunks::<8>().0.iter().enumerate() {
        let word = u64::from_le_bytes(*chunk);
        // No borrow goes from one byte to the next: each is at least 0x80.
        let below = !((word | HIGH) - ONES * 0x21) & HIGH;
        let ends = below | equal(word, 0x7f) | equal(word, b'#') | (word & HIGH);
        let marks = equal(word, b'?');
        let place = |bits: u64| 8 * number + bits.trailing_zeros() as usize / 8;
        if marks != 0 && question.is_none() {
            question = Some(place(marks));
        }
        if ends != 0 {
            let end = place(ends);
            return Some((end, question.filter(|&at| at < end)));
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::super::request::Restriction;
    use super::*;
    use proptest::prelude::*;

    const LIMITS: Limits = Limits {
        head_bytes_max: 300,
        target_bytes_max: 60,
        headers_max: 8,
        body_bytes_max: 5000,
    };

    fn told(head: Result<Option<Head<'_>>, RequestError>) -> String {
        format!("{head:?}")
    }

    /// Whether this one is read without parsing its fields.
    fn is_cached(headers: &mut HeaderCache, buf: &[u8]) -> bool {
        let line = Line::read(buf);
        line.is_some_and(|line| headers.fields_of(line.method).head(&line, buf).is_some())
    }

    #[test]
    fn fields_that_repeat_are_read_from_the_cache() {
        let mut headers = HeaderCache::default();
        let fields = "Host: x\r\nAccept: a/b\r\nAuthorization: Bearer t\r\nOrigin: http://y\r\n\
            X-Cache-Consistency: ONE\r\ntraceparent: p\r\nIf-Match: *\r\nConnection: close\r\n\r\n";
        let get = |target: &str| format!("GET {target} HTTP/1.1\r\n{fields}trailing");
        headers.parse_head(get("/a").as_bytes(), &LIMITS).unwrap();
        for target in ["/a", "/v1/cache/key?ttl=1&x=?", "/%20!~", "/?", "//x"] {
            let input = get(target);
            assert!(is_cached(&mut headers, input.as_bytes()), "{target}");
            let cached = headers.parse_head(input.as_bytes(), &LIMITS);
            let head = cached.unwrap().unwrap();
            assert_eq!(head.authorization, Some(&b"Bearer t"[..]));
            assert_eq!(head.rare.restriction, Some(Restriction::IfMatch));
            assert!(head.rare.may_be_forged() && !head.keep_alive);
            let cached = told(headers.parse_head(input.as_bytes(), &LIMITS));
            assert_eq!(cached, told(parse_head(input.as_bytes(), &LIMITS)));
        }
    }

    #[test]
    fn requests_with_a_body_and_without_have_fields_of_their_own() {
        let mut headers = HeaderCache::default();
        let get = b"GET /k HTTP/1.1\r\nHost: x\r\n\r\n";
        let put = b"PUT /k HTTP/1.1\r\nHost: x\r\nContent-Length: 3\r\n\r\n";
        for input in [&get[..], put] {
            assert!(!is_cached(&mut headers, input));
            headers.parse_head(input, &LIMITS).unwrap();
        }
        assert!(is_cached(&mut headers, get) && is_cached(&mut headers, put));
        let delete = b"DELETE /k HTTP/1.1\r\nHost: x\r\n\r\n";
        assert!(is_cached(&mut headers, delete));
    }

    #[test]
    fn fields_that_differ_each_time_are_cached_less_and_less_often() {
        let mut headers = HeaderCache::default();
        let input = |number: u32| format!("GET / HTTP/1.1\r\nHost: x\r\nn: {number}\r\n\r\n");
        let mut cached = Vec::new();
        for number in 1..=100 {
            let input = input(number);
            headers.parse_head(input.as_bytes(), &LIMITS).unwrap();
            if is_cached(&mut headers, input.as_bytes()) {
                cached.push(number);
            }
        }
        assert_eq!(cached, [1, 2, 4, 8, 16, 32, 64]);
        // Fields that repeat are cached at the next power of two, and stay.
        for _ in 101..=128 {
            headers.parse_head(input(7).as_bytes(), &LIMITS).unwrap();
        }
        assert!(is_cached(&mut headers, input(7).as_bytes()));
    }

    #[test]
    fn only_visible_characters_of_ids_may_change() {
        let first = b"GET /k HTTP/1.1\r\nHost: x\r\nTraceparent: 1234\r\nAccept: a\r\nb3:  56 \r\nx-request-id: 7 8\r\n\r\n";
        for (at, byte) in (17..first.len()).flat_map(|at| (0..=u8::MAX).map(move |byte| (at, byte)))
        {
            let (mut headers, mut next) = (HeaderCache::default(), first.to_vec());
            headers.parse_head(first, &LIMITS).unwrap();
            next[at] = byte;
            let is_in_id = b"123456".contains(&first[at]) && first[at - 1] != b'b';
            let expected = byte == first[at] || is_in_id && byte.is_ascii_graphic();
            assert_eq!(is_cached(&mut headers, &next), expected, "{byte} at {at}");
            if expected {
                let cached = told(headers.parse_head(&next, &LIMITS));
                assert_eq!(cached, told(parse_head(&next, &LIMITS)));
            }
        }
    }

    #[test]
    fn long_fields_are_parsed_each_time() {
        let limits = Limits {
            head_bytes_max: 2000,
            ..LIMITS
        };
        for (len, cached) in [(FIELDS_BYTES_MAX, true), (FIELDS_BYTES_MAX + 1, false)] {
            let filler = "v".repeat(len - "Host: x\r\nf: \r\n\r\n".len());
            let input = format!("GET / HTTP/1.1\r\nHost: x\r\nf: {filler}\r\n\r\n");
            let mut headers = HeaderCache::default();
            headers.parse_head(input.as_bytes(), &limits).unwrap();
            assert_eq!(is_cached(&mut headers, input.as_bytes()), cached);
        }
    }

    #[test]
    fn a_target_ends_before_whatever_may_not_stand_in_it() {
        for byte in 0..=u8::MAX {
            for at in 0..20 {
                let mut bytes = [b'a'; 40];
                bytes[at] = byte;
                bytes[30] = b' ';
                let passes = matches!(byte, 0x21..=0x7e) && byte != b'#';
                let end = if passes { 30 } else { at };
                let question = (byte == b'?').then_some(at);
                assert_eq!(target_end(&bytes), Some((end, question)), "{byte} at {at}");
            }
        }
        assert_eq!(target_end(b"/short "), None);
    }

    fn line() -> impl Strategy<Value = String> {
        prop_oneof![
            4 => "(GET|PUT|POST|HEAD|DELETE|OPTIONS) /[a-c?]{0,9} HTTP/1\\.1\r\n",
            1 => "(GET|PUT) /[ -~]{50,70} HTTP/1\\.[01]\r\n",
            1 => "(\r\n)?(GET|PUT|get|G) {1,2}(/|http://x/|\\*)[!-~\u{e9}]{0,12} {1,2}HTTP/[12]\\.[01]\r?\n",
        ]
    }

    fn fields() -> impl Strategy<Value = String> {
        let field = prop_oneof![
            4 => Just("Host: x\r\n".to_owned()),
            1 => Just("Content-Length: 7\r\n".to_owned()),
            1 => Just("Content-Length: 6000\r\n".to_owned()),
            1 => Just("Transfer-Encoding: chunked\r\n".to_owned()),
            1 => Just("Connection: close\r\n".to_owned()),
            1 => Just("Expect: 100-continue\r\n".to_owned()),
            1 => Just("traceparent:\r\n".to_owned()),
            2 => "(traceparent|X-Request-Id): [a-b ]{2}\r\n",
            1 => "(Accept|Authorization|traceparent|X-Cache-Consistency|Origin|If-Match|Content-Type): [ -~]{0,20}\r?\n",
            1 => "[ -~]{0,20}\r\n",
        ];
        prop::collection::vec(field, 0..4).prop_map(|fields| fields.concat())
    }

    proptest! {
        #[test]
        fn whatever_came_before_a_head_is_read_as_ever(
            lines in prop::collection::vec(line(), 1..8),
            fields in prop::collection::vec(fields(), 2),
            picks in prop::collection::vec(0..2_usize, 8),
            cut in 0..200_usize,
            flip in prop::option::of((0..200_usize, any::<u8>())),
        ) {
            let mut headers = HeaderCache::default();
            for (number, line) in lines.iter().enumerate() {
                let mut input = format!("{line}{}\r\nbody", fields[picks[number]]).into_bytes();
                if number + 1 == lines.len() {
                    if let Some((at, byte)) = flip && at < input.len() {
                        input[at] = byte;
                    }
                    input.truncate(input.len().max(cut) - cut / 4);
                }
                let cached = told(headers.parse_head(&input, &LIMITS));
                prop_assert_eq!(cached, told(parse_head(&input, &LIMITS)));
            }
        }
    }
}
