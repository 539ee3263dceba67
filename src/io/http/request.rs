//! Request heads (RFC 9112 sections 2 to 6), parsed in place and strictly.
//!
//! httparse finds the line and the fields; everything that decides where a
//! message ends, and everything httparse tolerates but two parsers could read
//! differently, is checked here. Nothing is allocated. A head is refused as soon
//! as it is over a limit, complete or not.

use std::borrow::Cow;
use std::mem::MaybeUninit;
use std::num::NonZeroU16;

use super::status::Status;
use super::uri::local_port;

/// The most header fields a head may have, whatever the limits say.
const HEADERS_CAP: usize = 128;

#[derive(Clone, Debug)]
pub struct Limits {
    /// Bytes of request line and fields together.
    pub head_bytes_max: usize,
    pub target_bytes_max: usize,
    /// Header fields; at most 128.
    pub headers_max: usize,
    /// Bytes of the body, decoded.
    pub body_bytes_max: u64,
}

/// A request method; unknown ones are [`Method::Other`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Method {
    Get,
    Head,
    Put,
    Post,
    Delete,
    Patch,
    Options,
    Other,
}

impl Method {
    #[inline]
    fn of(name: &str) -> Self {
        match name {
            "GET" => Self::Get,
            "PUT" => Self::Put,
            "HEAD" => Self::Head,
            "POST" => Self::Post,
            "DELETE" => Self::Delete,
            "PATCH" => Self::Patch,
            "OPTIONS" => Self::Options,
            _ => Self::Other,
        }
    }

    /// Its name on the wire; `*` for an unknown one.
    pub fn name(self) -> &'static str {
        match self {
            Self::Get => "GET",
            Self::Put => "PUT",
            Self::Head => "HEAD",
            Self::Post => "POST",
            Self::Delete => "DELETE",
            Self::Patch => "PATCH",
            Self::Options => "OPTIONS",
            Self::Other => "*",
        }
    }
}

/// How the end of the body is found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BodyFraming {
    None,
    /// It has this many bytes, within the body limit.
    Length(u64),
    Chunked,
}

/// A request head, borrowed from the input.
#[derive(Clone, Copy, Debug)]
pub struct Head<'b> {
    /// Bytes from the start of the input to the end of the head.
    pub len: usize,
    pub method: Method,
    /// The path, still percent-encoded.
    pub path: &'b [u8],
    pub query: Option<&'b [u8]>,
    /// Whether the connection may serve another request.
    pub keep_alive: bool,
    /// Whether the client asks for that with `Connection: keep-alive`.
    pub asks_keep_alive: bool,
    /// Whether the client waits for `100 Continue` before it sends the body.
    pub expects_continue: bool,
    pub body: BodyFraming,
    /// The first `Accept` field; see [`Rare::repeats_accept`].
    pub accept: Option<&'b [u8]>,
    pub authorization: Option<&'b [u8]>,
    /// The first `X-Cache-Consistency` field, not parsed.
    pub consistency: Option<&'b [u8]>,
    /// The `traceparent` field, not parsed; empty if there are several, which counts as none.
    pub traceparent: Option<&'b [u8]>,
    /// What few handlers need.
    pub rare: Rare,
}

/// Beyond this size the compiler calls `memcpy` to move it, for each request.
const _: () = assert!(size_of::<Head<'_>>() <= 128);

/// What few handlers need, in one word, so that it costs other requests nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rare {
    /// [`CROSS_SITE`], [`DESCRIBES_BODY`] and [`REPEATS_ACCEPT`].
    notes: u8,
    /// What restricts a write; the last one, if there are several.
    pub restriction: Option<Restriction>,
    /// The port of `Host`, if that names the client's own machine ([`local_port`]).
    pub local_port: Option<NonZeroU16>,
}

/// A browser says that it sends this for a page of another site.
const CROSS_SITE: u8 = 1;
/// The request says what its body is.
const DESCRIBES_BODY: u8 = 2;
/// The request has several `Accept` fields.
const REPEATS_ACCEPT: u8 = 4;

impl Rare {
    /// Whether a browser says that it sends this for a page of another site, and no header shows
    /// that it would have had to ask first.
    #[inline]
    pub fn may_be_forged(self) -> bool {
        self.notes & CROSS_SITE != 0
    }

    /// Whether `Content-Encoding` or `X-Cache-Tags` is given, or a `Content-Type` that [says something](says_type).
    #[inline]
    pub fn describes_body(self) -> bool {
        self.notes & DESCRIBES_BODY != 0
    }

    /// Whether [`Head::accept`] is only the beginning of its [`list`].
    #[inline]
    pub fn repeats_accept(self) -> bool {
        self.notes & REPEATS_ACCEPT != 0
    }
}

/// A field by which a write depends on the value that is there: a condition (RFC 9110 section
/// 13.1, or our own `X-Cache-Lease`), or the part that it replaces (section 14.5). `If-Modified-Since` and `If-Range` are not
/// among them: servers ignore these on writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Restriction {
    IfMatch,
    IfNoneMatch,
    IfUnmodifiedSince,
    ContentRange,
    Lease,
}

/// Why a request is refused. Each closes the connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestError {
    Malformed,
    BareLineEnd,
    Version,
    Target,
    TargetTooLong,
    HeadTooLarge,
    Host,
    ContentLength,
    BothLengths,
    TransferEncoding,
    UnknownCoding,
    Expectation,
    /// More than one `Authorization`: two readers could take the client for two callers.
    Authorization,
    BodyTooLarge,
    Chunk,
    Trailer,
}

impl RequestError {
    pub fn status(self) -> Status {
        match self {
            Self::Version => Status::HttpVersionNotSupported,
            Self::TargetTooLong => Status::UriTooLong,
            Self::HeadTooLarge => Status::HeaderFieldsTooLarge,
            Self::UnknownCoding => Status::NotImplemented,
            Self::Expectation => Status::ExpectationFailed,
            Self::BodyTooLarge => Status::PayloadTooLarge,
            _ => Status::BadRequest,
        }
    }

    pub fn message(self) -> &'static str {
        match self {
            Self::Malformed => "malformed request",
            Self::BareLineEnd => "lines must end in CR LF",
            Self::Version => "only HTTP/1.0 and HTTP/1.1 are served",
            Self::Target => "malformed request target: expected a percent-encoded path",
            Self::TargetTooLong => "the request target is too long: see HYPERCACHE_TARGET_LIMIT",
            Self::HeadTooLarge => {
                "the request head is too large: see HYPERCACHE_HEAD_LIMIT and HYPERCACHE_HEADERS_LIMIT"
            }
            Self::Host => "exactly one Host field that names a host is required",
            Self::ContentLength => "malformed or repeated Content-Length",
            Self::BothLengths => "both Content-Length and Transfer-Encoding",
            Self::TransferEncoding => "malformed Transfer-Encoding",
            Self::UnknownCoding => "only the chunked transfer coding is served",
            Self::Expectation => "only the expectation 100-continue is served",
            Self::Authorization => "more than one Authorization field",
            Self::BodyTooLarge => {
                "the body is too large: raise HYPERCACHE_VALUE_LIMIT for a larger value, or HYPERCACHE_BODY_LIMIT for a larger batch"
            }
            Self::Chunk => "malformed chunked body",
            Self::Trailer => "malformed or forbidden trailer field",
        }
    }
}

/// Parses the head at the start of `buf`; `None` while it is incomplete.
/// Fails as soon as no further bytes could make it a request that we serve.
#[inline]
pub fn parse_head<'b>(buf: &'b [u8], limits: &Limits) -> Result<Option<Head<'b>>, RequestError> {
    // An empty line before the request line is ignored (RFC 9112 section 2.2).
    let skipped = if buf.starts_with(b"\r\n") { 2 } else { 0 };
    let input = &buf[skipped..];

    let mut storage = [MaybeUninit::<httparse::Header<'b>>::uninit(); HEADERS_CAP];
    let headers_max = limits.headers_max.min(HEADERS_CAP);
    let mut request = httparse::Request::new(&mut []);
    let parsed = request.parse_with_uninit_headers(input, &mut storage[..headers_max]);
    let len = match parsed {
        Ok(httparse::Status::Complete(len)) => len,
        Ok(httparse::Status::Partial) => {
            refuse_partial(input, limits)?;
            return Ok(None);
        }
        // The version is known only once the line is complete, and what is refused must not depend on how
        // the bytes arrive.
        Err(httparse::Error::Version) if memchr::memchr(b'\n', input).is_none() => {
            refuse_partial(input, limits)?;
            return Ok(None);
        }
        Err(error) => return Err(malformed(error, input, limits)),
    };
    if len > limits.head_bytes_max {
        return Err(oversized(input, limits));
    }
    check_line_ends(&input[..len])?;

    let (Some(method), Some(target), Some(version)) =
        (request.method, request.path, request.version)
    else {
        return Err(RequestError::Malformed);
    };
    if target.len() > limits.target_bytes_max {
        return Err(RequestError::TargetTooLong);
    }
    let method = Method::of(method);
    let is_http_11 = version == 1;
    let (path, query) = split_target(target.as_bytes(), method)?;
    let fields = Fields::read(request.headers)?;
    let body = fields.body(is_http_11, limits)?;
    Ok(Some(Head {
        len: skipped + len,
        method,
        path,
        query,
        // The default of HTTP/1.1, and on request in 1.0.
        keep_alive: !fields.close && (is_http_11 || fields.keep_alive),
        asks_keep_alive: fields.keep_alive,
        expects_continue: fields.expects_continue && is_http_11,
        body,
        accept: fields.accept,
        authorization: fields.authorization,
        consistency: fields.consistency,
        traceparent: fields.traceparent,
        rare: Rare {
            notes: (u8::from(fields.is_cross_site() && !fields.needs_preflight) * CROSS_SITE)
                | (u8::from(fields.describes_body) * DESCRIBES_BODY)
                | (u8::from(fields.repeats_accept) * REPEATS_ACCEPT),
            restriction: fields.restriction,
            local_port: local_port(fields.host),
        },
    }))
}

/// Whether this starts a HEAD request, whatever else is wrong with it: the response then has no body
/// (RFC 9110 section 9.3.2).
pub fn is_head_request(buf: &[u8]) -> bool {
    buf.strip_prefix(b"\r\n")
        .unwrap_or(buf)
        .starts_with(b"HEAD ")
}

/// Whether this is a head that [`parse_head`] has refused, and whose client waits for `100 Continue`.
#[cold]
pub fn awaits_continue(buf: &[u8]) -> bool {
    let line = &buf[..memchr::memchr(b'\n', buf).unwrap_or(0)];
    line.ends_with(b" HTTP/1.1\r")
        && buf.ends_with(b"\r\n\r\n")
        && matches!(fields(buf, ["Expect"]), Ok([Some(it)]) if it.eq_ignore_ascii_case(b"100-continue"))
}

/// The values of the fields with these names in a head that was parsed. For fields that few requests have:
/// it looks through the lines again.
///
/// # Errors
///
/// The name of a field that comes twice.
#[inline]
pub fn fields<'b, const N: usize>(
    head: &'b [u8],
    names: [&'static str; N],
) -> Result<[Option<&'b [u8]>; N], &'static str> {
    let mut values = [None; N];
    let mut ends = memchr::memchr_iter(b'\n', head);
    let mut start = ends.next().map_or(0, |end| end + 1);
    for end in ends {
        let line = &head[start..end];
        start = end + 1;
        for (name, value) in names.iter().zip(&mut values) {
            if let Some(found) = value_in(line, name)
                && value.replace(found).is_some()
            {
                return Err(name);
            }
        }
    }
    Ok(values)
}

/// The value of a field that is a list, in a head that was parsed. Its lines count as one, joined by commas (RFC 9110
/// section 5.3).
pub fn list<'b>(head: &'b [u8], name: &str) -> Option<Cow<'b, [u8]>> {
    let lines = head.split(|&byte| byte == b'\n').skip(1);
    let values = lines.filter_map(|line| value_in(line, name).map(Cow::Borrowed));
    values.reduce(|mut list, value| {
        if !list.is_empty() && !value.is_empty() {
            list.to_mut().extend_from_slice(b", ");
        }
        list.to_mut().extend_from_slice(&value);
        list
    })
}

/// The value in a line of a head, if its field has this name.
#[inline]
fn value_in<'b>(line: &'b [u8], name: &str) -> Option<&'b [u8]> {
    match line.split_at_checked(name.len())? {
        (found, [b':', rest @ ..]) if found.eq_ignore_ascii_case(name.as_bytes()) => {
            Some(rest.trim_ascii())
        }
        _ => None,
    }
}

/// Refuses an incomplete head that is already malformed or over a limit.
#[cold]
fn refuse_partial(input: &[u8], limits: &Limits) -> Result<(), RequestError> {
    if input.len() > limits.head_bytes_max {
        return Err(oversized(input, limits));
    }
    let line_end = memchr::memchr(b'\n', input);
    if line_end.is_none() && target_of(input).len() > limits.target_bytes_max {
        return Err(RequestError::TargetTooLong);
    }
    check_line_ends(input)
}

/// The part of an unfinished request line that belongs to the target.
fn target_of(line: &[u8]) -> &[u8] {
    let after_method = memchr::memchr(b' ', line).map_or(&[][..], |at| &line[at + 1..]);
    let end = memchr::memchr(b' ', after_method).unwrap_or(after_method.len());
    &after_method[..end]
}

/// Which limit a head over the size limit has broken.
#[cold]
fn oversized(input: &[u8], limits: &Limits) -> RequestError {
    if target_of(input).len() > limits.target_bytes_max {
        RequestError::TargetTooLong
    } else {
        RequestError::HeadTooLarge
    }
}

#[cold]
fn malformed(error: httparse::Error, input: &[u8], limits: &Limits) -> RequestError {
    match error {
        httparse::Error::TooManyHeaders => RequestError::HeadTooLarge,
        httparse::Error::Version if looks_versioned(input) => RequestError::Version,
        _ if input.len() > limits.head_bytes_max => oversized(input, limits),
        _ => RequestError::Malformed,
    }
}

/// Whether a request line is well formed except that it names another version of HTTP.
fn looks_versioned(input: &[u8]) -> bool {
    let line = &input[..memchr::memchr(b'\n', input).unwrap_or(input.len())];
    let line = line.strip_suffix(b"\r").unwrap_or(line);
    let mut words = line.split(|&byte| byte == b' ');
    match (words.next(), words.next(), words.next(), words.next()) {
        (Some(_), Some(_), Some([b'H', b'T', b'T', b'P', b'/', major, b'.', minor]), None) => {
            major.is_ascii_digit() && minor.is_ascii_digit()
        }
        _ => false,
    }
}

/// Every LF must follow a CR: httparse lets a bare LF pass as a line end (RFC 9112
/// section 2.2 allows it, smuggling needs it). A CR without LF it refuses itself.
#[inline]
fn check_line_ends(head: &[u8]) -> Result<(), RequestError> {
    let Some((first, rest)) = head.split_first() else {
        return Ok(());
    };
    // No branch for each line, so that the compiler can check many bytes at once.
    let pairs = head.iter().zip(rest);
    let bare = pairs.fold(*first == b'\n', |bare, (before, byte)| {
        bare | ((*byte == b'\n') & (*before != b'\r'))
    });
    match bare {
        false => Ok(()),
        true => Err(RequestError::BareLineEnd),
    }
}

/// Splits a target into path and query: origin-form, absolute-form of `http`, and
/// `*` for OPTIONS (RFC 9112 section 3.2).
#[inline]
fn split_target(target: &[u8], method: Method) -> Result<(&[u8], Option<&[u8]>), RequestError> {
    let all_plain = target
        .iter()
        .fold(true, |good, &byte| good & is_plain(byte));
    if !all_plain && !has_text_in_query(target) {
        return Err(RequestError::Target);
    }
    let origin = match target {
        [b'/', ..] => target,
        b"*" if method == Method::Options => target,
        _ => {
            let (scheme, rest) = target.split_at_checked(7).ok_or(RequestError::Target)?;
            if !scheme.eq_ignore_ascii_case(b"http://") {
                return Err(RequestError::Target);
            }
            let end = rest.iter().position(|byte| matches!(byte, b'/' | b'?'));
            let end = end.unwrap_or(rest.len());
            if end == 0 {
                return Err(RequestError::Target);
            }
            match &rest[end..] {
                [] => b"/",
                [b'?', ..] => return Err(RequestError::Target),
                path => path,
            }
        }
    };
    Ok(match memchr::memchr(b'?', origin) {
        None => (origin, None),
        Some(at) => (&origin[..at], Some(&origin[at + 1..])),
    })
}

#[inline]
fn is_plain(byte: u8) -> bool {
    matches!(byte, 0x21..=0x7e if byte != b'#')
}

/// Whether a target is plain but for UTF-8 in its query, which Go and curl send unescaped, as in
/// `ttl=500µs`. httparse has refused other encodings.
#[cold]
fn has_text_in_query(target: &[u8]) -> bool {
    let (path, query) = target.split_at(memchr::memchr(b'?', target).unwrap_or(target.len()));
    path.iter().all(|&byte| is_plain(byte))
        && query.iter().all(|&byte| is_plain(byte) || !byte.is_ascii())
}

/// The fields that matter to the connection or to every handler.
#[derive(Default)]
struct Fields<'b> {
    hosts: usize,
    content_length: Option<u64>,
    chunked: bool,
    close: bool,
    keep_alive: bool,
    expects_continue: bool,
    accept: Option<&'b [u8]>,
    repeats_accept: bool,
    authorization: Option<&'b [u8]>,
    consistency: Option<&'b [u8]>,
    traceparent: Option<&'b [u8]>,
    host: &'b [u8],
    origin: Option<&'b [u8]>,
    fetch_site: Option<&'b [u8]>,
    /// Whether it has a header that a page cannot send to another site without a CORS preflight.
    needs_preflight: bool,
    restriction: Option<Restriction>,
    describes_body: bool,
}

impl<'b> Fields<'b> {
    /// Browsers compare the sites themselves and send the result (Fetch Metadata), which stays
    /// right behind a proxy. Over connections that are not secure they do not send it: then the
    /// host in `Origin` (RFC 6454) must be the one in `Host`.
    #[inline]
    fn is_cross_site(&self) -> bool {
        if let Some(site) = self.fetch_site {
            return !matches!(site, b"same-origin" | b"none");
        }
        self.origin.is_some_and(|origin| {
            let at = origin.windows(3).position(|part| part == b"://");
            at.is_none_or(|at| !origin[at + 3..].eq_ignore_ascii_case(self.host))
        })
    }

    #[inline]
    fn read(headers: &[httparse::Header<'b>]) -> Result<Self, RequestError> {
        let mut fields = Self::default();
        for header in headers {
            let name = header.name.as_bytes();
            let value = header.value;
            match name.len() {
                4 if name.eq_ignore_ascii_case(b"host") => {
                    check_host(value)?;
                    fields.hosts += 1;
                    fields.host = value;
                }
                6 if name.eq_ignore_ascii_case(b"accept") => {
                    fields.repeats_accept = fields.accept.is_some();
                    fields.accept = fields.accept.or(Some(value));
                }
                6 if name.eq_ignore_ascii_case(b"origin") => {
                    fields.origin = fields.origin.or(Some(value));
                }
                6 if name.eq_ignore_ascii_case(b"expect") => {
                    if !value.eq_ignore_ascii_case(b"100-continue") {
                        return Err(RequestError::Expectation);
                    }
                    fields.expects_continue = true;
                }
                8 if name.eq_ignore_ascii_case(b"if-match") => {
                    fields.restriction = Some(Restriction::IfMatch);
                }
                10 if name.eq_ignore_ascii_case(b"connection") => fields.connection(value),
                11 if name.eq_ignore_ascii_case(b"traceparent") => {
                    fields.traceparent = Some(match fields.traceparent {
                        None => value,
                        Some(_) => b"",
                    });
                }
                12 if name.eq_ignore_ascii_case(b"content-type") => {
                    fields.describes_body |= says_type(value);
                    fields.needs_preflight |=
                        media_type(value).eq_ignore_ascii_case(b"application/json");
                }
                12 if name.eq_ignore_ascii_case(b"x-cache-tags") => {
                    fields.describes_body = true;
                }
                13 if name.eq_ignore_ascii_case(b"authorization") => {
                    if fields.authorization.is_some() {
                        return Err(RequestError::Authorization);
                    }
                    fields.authorization = Some(value);
                }
                13 if name.eq_ignore_ascii_case(b"if-none-match") => {
                    fields.restriction = Some(Restriction::IfNoneMatch);
                }
                13 if name.eq_ignore_ascii_case(b"x-cache-lease") => {
                    fields.restriction = Some(Restriction::Lease);
                }
                13 if name.eq_ignore_ascii_case(b"content-range") => {
                    fields.restriction = Some(Restriction::ContentRange);
                }
                14 if name.eq_ignore_ascii_case(b"content-length") => {
                    if fields.content_length.is_some() {
                        return Err(RequestError::ContentLength);
                    }
                    let length = content_length(value).ok_or(RequestError::ContentLength)?;
                    fields.content_length = Some(length);
                }
                14 if name.eq_ignore_ascii_case(b"sec-fetch-site") => {
                    fields.fetch_site = fields.fetch_site.or(Some(value));
                }
                16 if name.eq_ignore_ascii_case(b"content-encoding") => {
                    fields.describes_body = true;
                }
                16 if name.eq_ignore_ascii_case(b"x-requested-with") => {
                    // Android's WebView adds its app's package name to every request.
                    fields.needs_preflight |= value.eq_ignore_ascii_case(b"XMLHttpRequest");
                }
                17 if name.eq_ignore_ascii_case(b"transfer-encoding") => {
                    if fields.chunked {
                        return Err(RequestError::TransferEncoding);
                    }
                    transfer_encoding(value)?;
                    fields.chunked = true;
                }
                // A proxy that reads `_` as `-`, as CGI does, would frame the message by it.
                14 if name.eq_ignore_ascii_case(b"content_length") => {
                    return Err(RequestError::ContentLength);
                }
                17 if name.eq_ignore_ascii_case(b"transfer_encoding") => {
                    return Err(RequestError::TransferEncoding);
                }
                19 if name.eq_ignore_ascii_case(b"x-cache-consistency") => {
                    fields.consistency = fields.consistency.or(Some(value));
                }
                19 if name.eq_ignore_ascii_case(b"if-unmodified-since") => {
                    fields.restriction = Some(Restriction::IfUnmodifiedSince);
                }
                _ => {}
            }
        }
        Ok(fields)
    }

    /// Options of `Connection`: a list of tokens, repeated fields add to it.
    fn connection(&mut self, value: &[u8]) {
        for option in value.split(|&byte| byte == b',').map(<[u8]>::trim_ascii) {
            self.close |= option.eq_ignore_ascii_case(b"close");
            self.keep_alive |= option.eq_ignore_ascii_case(b"keep-alive");
        }
    }

    /// How the end of the body is found, if the fields agree on one way.
    #[inline]
    fn body(&self, is_http_11: bool, limits: &Limits) -> Result<BodyFraming, RequestError> {
        // RFC 9112 section 3.2: required in 1.1, and never twice.
        if self.hosts > 1 || (self.hosts == 0 && is_http_11) {
            return Err(RequestError::Host);
        }
        match (self.chunked, self.content_length) {
            (true, Some(_)) => Err(RequestError::BothLengths),
            (true, None) if !is_http_11 => Err(RequestError::TransferEncoding),
            (true, None) => Ok(BodyFraming::Chunked),
            (false, None | Some(0)) => Ok(BodyFraming::None),
            (false, Some(length)) if length > limits.body_bytes_max => {
                Err(RequestError::BodyTooLarge)
            }
            (false, Some(length)) => Ok(BodyFraming::Length(length)),
        }
    }
}

/// A name or an address and perhaps a port, or nothing (RFC 9110 section 7.2). What could
/// be a list or hold user information is refused: another reader may take another part of
/// it for the host.
#[inline]
fn check_host(value: &[u8]) -> Result<(), RequestError> {
    let good = value.iter().fold(true, |good, &byte| {
        good & matches!(byte, 0x21..=0x7e)
            & !matches!(byte, b',' | b'@' | b'/' | b'\\' | b'?' | b'#')
    });
    good.then_some(()).ok_or(RequestError::Host)
}

/// Reads a `Content-Length`: one plain decimal number; no sign, no space, no list (RFC 9110
/// section 8.6).
pub fn content_length(value: &[u8]) -> Option<u64> {
    let digits = value.iter().all(u8::is_ascii_digit).then_some(value)?;
    std::str::from_utf8(digits).ok()?.parse().ok()
}

/// Whether a `Content-Type` says more than "some bytes". The type of forms does not: curl and others
/// send it unasked.
pub fn says_type(value: &[u8]) -> bool {
    let media_type = media_type(value);
    let says_nothing: [&[u8]; 3] = [
        b"",
        b"application/octet-stream",
        b"application/x-www-form-urlencoded",
    ];
    let mut says_nothing = says_nothing.iter();
    !says_nothing.any(|known| media_type.eq_ignore_ascii_case(known))
}

/// A `Content-Type` without its parameters.
pub fn media_type(value: &[u8]) -> &[u8] {
    let end = value.iter().position(|&byte| byte == b';');
    value[..end.unwrap_or(value.len())].trim_ascii()
}

/// Exactly `chunked`; other codings alone are unknown, beside it suspicious.
fn transfer_encoding(value: &[u8]) -> Result<(), RequestError> {
    if value.eq_ignore_ascii_case(b"chunked") {
        return Ok(());
    }
    let mut codings = value.split(|&byte| byte == b',').map(<[u8]>::trim_ascii);
    let mut parts = value.windows(b"chunked".len());
    let names_chunked = parts.any(|part| part.eq_ignore_ascii_case(b"chunked"));
    let is_plain = |byte: &u8| byte.is_ascii_alphanumeric() || *byte == b'-';
    let tokens = codings.all(|coding| !coding.is_empty() && coding.iter().all(is_plain));
    if tokens && !names_chunked {
        return Err(RequestError::UnknownCoding);
    }
    Err(RequestError::TransferEncoding)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const LIMITS: Limits = Limits {
        head_bytes_max: 1000,
        target_bytes_max: 200,
        headers_max: 10,
        body_bytes_max: 5000,
    };

    #[test]
    fn a_head_is_read_field_by_field() {
        let input = b"PUT /v1/cache/a%20b?ttl=1s HTTP/1.1\r\nHost: x\r\nContent-Length: 12\r\n\
            Accept: a/b\r\nAuthorization: Bearer t\r\nExpect: 100-Continue\r\n\r\nbody";
        let head = parse_head(input, &LIMITS).unwrap().unwrap();
        assert_eq!(head.len, input.len() - 4);
        assert_eq!(
            (head.method, head.path),
            (Method::Put, &b"/v1/cache/a%20b"[..])
        );
        assert_eq!(
            (head.query, head.body),
            (Some(&b"ttl=1s"[..]), BodyFraming::Length(12))
        );
        assert_eq!(head.accept, Some(&b"a/b"[..]));
        assert_eq!(head.authorization, Some(&b"Bearer t"[..]));
        assert!(head.keep_alive && head.expects_continue);
    }

    #[test]
    fn two_parents_of_a_trace_are_none() {
        let parsed = |fields: &str| {
            let input = format!("GET / HTTP/1.1\r\nHost: x\r\n{fields}\r\n");
            let head = parse_head(input.as_bytes(), &LIMITS).unwrap().unwrap();
            head.traceparent.map(<[u8]>::to_vec)
        };
        assert_eq!(parsed(""), None);
        assert_eq!(parsed("TraceParent: a\r\n"), Some(b"a".to_vec()));
        let twice = "traceparent: a\r\ntraceparent: a\r\n";
        assert_eq!(parsed(twice), Some(Vec::new()));
    }

    #[test]
    fn a_host_names_one_host_or_nothing() {
        let parsed = |host: &str| {
            let input = format!("GET / HTTP/1.1\r\nHost: {host}\r\n\r\n");
            parse_head(input.as_bytes(), &LIMITS).map(|head| head.is_some())
        };
        for host in ["x", "example.org:80", "[::1]:8080", "", "a_b-c~"] {
            assert_eq!(parsed(host), Ok(true), "{host:?}");
        }
        for host in [
            "a b", "a, b", "a,b", "u@h", "h/p", "h\\p", "h?q", "h#f", "\u{e9}",
        ] {
            assert_eq!(parsed(host), Err(RequestError::Host), "{host:?}");
        }
    }

    #[test]
    fn a_framing_field_with_underscores_is_refused() {
        let parsed = |field: &str| {
            let input = format!("PUT / HTTP/1.1\r\nHost: x\r\n{field}: 5\r\n\r\n");
            parse_head(input.as_bytes(), &LIMITS).map(|head| head.is_some())
        };
        assert_eq!(parsed("Content_Length"), Err(RequestError::ContentLength));
        assert_eq!(
            parsed("transfer_encoding"),
            Err(RequestError::TransferEncoding)
        );
        assert_eq!(parsed("Content_Length_"), Ok(true));
    }

    fn field() -> impl Strategy<Value = String> {
        prop_oneof![
            Just("Host: x\r\n".to_owned()),
            Just("Content-Length: 7\r\n".to_owned()),
            Just("Transfer-Encoding: chunked\r\n".to_owned()),
            Just("Connection: close\r\n".to_owned()),
            "[ -~]{0,20}\r\n",
            "[A-Za-z-]{1,10}: [ -~]{0,20}\r?\n",
        ]
    }

    proptest! {
        #[test]
        fn a_prefix_is_incomplete_or_refused_but_never_another_request(
            line in prop_oneof![Just("GET /k HTTP/1.1\r\n".to_owned()), "[ -~]{0,30}\r\n"],
            fields in prop::collection::vec(field(), 0..5),
            noise in prop::collection::vec(any::<u8>(), 0..10),
        ) {
            let mut input = line.into_bytes();
            input.extend(fields.concat().into_bytes());
            input.extend(b"\r\n");
            input.extend(noise);
            let whole = parse_head(&input, &LIMITS).map(|head| head.map(|head| head.len));
            for end in 0..input.len() {
                match (parse_head(&input[..end], &LIMITS), &whole) {
                    (Ok(None), _) => {}
                    (Ok(Some(head)), Ok(Some(len))) => prop_assert_eq!(head.len, *len),
                    (Ok(Some(_)), other) => prop_assert!(false, "a prefix passed: {:?}", other),
                    (Err(_), whole) => prop_assert!(whole.is_err(), "a prefix was refused"),
                }
            }
        }

        #[test]
        fn any_bytes_are_survived(input in prop::collection::vec(any::<u8>(), 0..200)) {
            let _ = parse_head(&input, &LIMITS);
        }
    }
}
