//! Parses text and meta commands, as specified in `protocol.txt` of memcached 1.6.
//!
//! Text commands are translated to their meta equivalents, so later stages see one set of
//! [`Verb`]s. Parsing is zero-copy and single-pass.
//!
//! Keys are limited to [`KEY_BYTES_MAX`]. Lines are limited to [`LINE_BYTES_MAX`], unless they only
//! list keys.

use super::binary::REQUEST_MAGIC;
use super::flags::MetaFlags;
use super::numbers::{signed, unsigned};
use super::request::{
    DumpFormat, DumpRequest, KeyRequest, Other, Parsed, Request, Retrieval, SLAB_CLASS, VALUE_END,
    Verb,
};
use super::style::{Meta, Place, Style, Text};

/// The maximum line length, except for multi-key gets.
pub const LINE_BYTES_MAX: usize = 2048;

/// The maximum key length, before any base64 decoding.
pub const KEY_BYTES_MAX: usize = 250;

/// The largest value length that a request may declare.
pub const VALUE_BYTES_MAX: u64 = i32::MAX as u64 - 2;

/// Why parsing produced no request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unparsed {
    /// The line has not fully arrived.
    Incomplete,
    /// A retrieval line exceeds [`LINE_BYTES_MAX`]. It is incomplete (`None`) or has a fatal error.
    Long(Option<&'static str>),
    /// Rejected with this error line (silently if it is empty). Also holds the bytes to skip.
    Refused(&'static str, usize),
    /// Rejected with this error line. Framing is lost, so the connection must close.
    Lost(&'static str),
}

const MALFORMED: &str = "CLIENT_ERROR bad command line format";
const TOO_LONG: &str = "CLIENT_ERROR line too long";
const BAD_EXPTIME: &str = "CLIENT_ERROR invalid exptime argument";
const BAD_DELTA: &str = "CLIENT_ERROR invalid numeric delta argument";
const NO_COMMAND: &str = "ERROR";

/// Parses one request at a time.
#[derive(Debug)]
pub struct Parser {
    /// The maximum length of a retrieval line.
    keys_line_bytes_max: usize,
    /// Set while keys remain on the current retrieval line, which has fully arrived.
    rest: Option<Retrieval>,
    /// How many bytes of an incomplete retrieval line were already searched for its end.
    scanned: usize,
}

impl Parser {
    pub fn new(keys_line_bytes_max: usize) -> Self {
        Self {
            keys_line_bytes_max,
            rest: None,
            scanned: 0,
        }
    }

    /// Parses the first request in `received`.
    ///
    /// # Errors
    ///
    /// See [`Unparsed`].
    #[inline]
    pub fn parse<'a>(&self, received: &'a [u8]) -> Result<Parsed<'a>, Unparsed> {
        let mut line = Line {
            bytes: received,
            at: 0,
            is_over: false,
        };
        if let Some(retrieval) = self.rest {
            return self.retrieve(line, retrieval);
        }
        let request = match line.word()? {
            b"mg" => line.meta(Verb::Get),
            b"ms" => line.meta(Verb::Set),
            b"get" => return self.retrieve(line, Retrieval::default()),
            b"set" => line.store(Verb::Set, false),
            b"gets" | b"gat" | b"gats" => return self.retrieve_with_more(line),
            b"md" => line.meta(Verb::Delete),
            b"ma" => line.meta(Verb::Increment),
            b"me" => line.meta(Verb::Debug),
            b"add" => line.store(Verb::Add, false),
            b"replace" => line.store(Verb::Replace, false),
            b"append" => line.store(Verb::Append, false),
            b"prepend" => line.store(Verb::Prepend, false),
            b"cas" => line.store(Verb::Set, true),
            b"delete" => line.on_key(Verb::Delete),
            b"incr" => line.on_key(Verb::Increment),
            b"decr" => line.on_key(Verb::Decrement),
            b"touch" => line.on_key(Verb::Touch),
            command => line.other(command),
        };
        Ok(Parsed {
            request: request?,
            len: line.at,
            rest: None,
        })
    }

    /// For traces: the command of the request that was just parsed from `received`.
    pub fn command(&self, received: &[u8]) -> &'static str {
        const COMMANDS: &str = "get gets gat gats set add replace append prepend cas delete incr decr touch \
                                mg ms md ma me mn flush_all stats lru_crawler version verbosity quit";
        if let Some(Retrieval { with_cas, exptime }) = self.rest {
            return [["get", "gets"], ["gat", "gats"]][usize::from(exptime.is_some())]
                [usize::from(with_cas)];
        }
        let word = received
            .trim_ascii_start()
            .split(u8::is_ascii_whitespace)
            .next();
        let mut commands = COMMANDS.split(' ');
        commands
            .find(|name| Some(name.as_bytes()) == word)
            .unwrap_or("_OTHER")
    }

    /// Parses the next key of a retrieval line.
    #[inline]
    fn retrieve<'a>(
        &self,
        mut line: Line<'a>,
        retrieval: Retrieval,
    ) -> Result<Parsed<'a>, Unparsed> {
        let key = line.word()?;
        let is_last = line.ends()?;
        let place = match (self.rest.is_some(), is_last) {
            (false, true) => Place::Only,
            (true, true) => Place::Last,
            (_, false) => Place::Between,
        };
        // Wait for the whole line before replying: a client may not read until it has sent it all.
        if place == Place::Between && self.rest.is_none() {
            self.find_end(&line)?;
        }
        if let Err(error) = check_key(key) {
            let error = if key.is_empty() { NO_COMMAND } else { error };
            return Err(Unparsed::Refused(error, self.find_end(&line)?));
        }
        let style = Style::Text(Text {
            noreply: false,
            with_cas: retrieval.with_cas,
            place,
        });
        let request = KeyRequest {
            exptime: retrieval.exptime,
            ..KeyRequest::new(key, Verb::Get, style)
        };
        Ok(Parsed {
            request: Request::Key(request),
            len: line.at,
            rest: (!is_last).then_some(retrieval),
        })
    }

    /// Parses the options and first key of `gets`, `gat` or `gats`.
    fn retrieve_with_more<'a>(&self, mut line: Line<'a>) -> Result<Parsed<'a>, Unparsed> {
        let command = line.bytes[..line.at].trim_ascii();
        let with_cas = command.ends_with(b"s");
        let mut exptime = None;
        if command.starts_with(b"gat") {
            exptime = signed(line.word()?);
            if exptime.is_none() {
                return Err(Unparsed::Refused(BAD_EXPTIME, self.find_end(&line)?));
            }
        }
        self.retrieve(line, Retrieval { with_cas, exptime })
    }

    /// Returns the offset just past the end of a retrieval line.
    fn find_end(&self, line: &Line<'_>) -> Result<usize, Unparsed> {
        if line.is_over {
            return Ok(line.at);
        }
        let from = line.at.max(self.scanned);
        let end = memchr::memchr(b'\n', &line.bytes[from..]).map(|at| from + at + 1);
        match end {
            Some(end) if end <= self.keys_line_bytes_max => Ok(end),
            None if line.bytes.len() <= LINE_BYTES_MAX => Err(Unparsed::Incomplete),
            None if line.bytes.len() < self.keys_line_bytes_max => Err(Unparsed::Long(None)),
            _ => Err(Unparsed::Long(Some(TOO_LONG))),
        }
    }

    /// Whether a request is the first of several keys of a `get` or `gets`.
    #[inline]
    pub fn begins_joint_read(&self, parsed: &Parsed<'_>) -> bool {
        self.rest.is_none() && parsed.rest.is_some_and(|it| it.exptime.is_none())
    }

    /// Advances past the last parsed request, once it is handled.
    #[inline]
    pub fn go_on(&mut self, rest: Option<Retrieval>) {
        self.rest = rest;
        self.scanned = 0;
    }

    /// Records that the line is still [`Unparsed::Incomplete`] after `received` bytes.
    pub fn wait(&mut self, received: usize) {
        self.scanned = received;
    }
}

/// A cursor over the words of a line.
struct Line<'a> {
    /// The unconsumed input, which may extend past this line.
    bytes: &'a [u8],
    /// The offset after the last word read and its separator.
    at: usize,
    /// Whether the line terminator was consumed.
    is_over: bool,
}

impl<'a> Line<'a> {
    /// The next word, or an empty slice at the end of the line.
    #[inline]
    fn word(&mut self) -> Result<&'a [u8], Unparsed> {
        while !self.is_over {
            let limit = self.bytes.len().min(LINE_BYTES_MAX);
            let rest = self.bytes.get(self.at..limit).unwrap_or_default();
            let Some(length) = rest.iter().position(|&byte| byte <= b' ') else {
                return Err(match limit {
                    LINE_BYTES_MAX => Unparsed::Lost(TOO_LONG),
                    _ => Unparsed::Incomplete,
                });
            };
            let word = &rest[..length];
            self.at += length + 1;
            match (rest[length], self.bytes.get(self.at)) {
                (b' ', _) => {}
                (b'\n', _) => self.is_over = true,
                (b'\r', Some(b'\n')) => {
                    self.at += 1;
                    self.is_over = true;
                }
                (b'\r', None) => return Err(Unparsed::Incomplete),
                _ => return Err(self.lost()),
            }
            if !word.is_empty() {
                return Ok(word);
            }
        }
        Ok(&[])
    }

    /// Whether no word follows. If so, also consumes the line terminator.
    #[inline]
    fn ends(&mut self) -> Result<bool, Unparsed> {
        while !self.is_over {
            match self.bytes.get(self.at) {
                Some(b' ') if self.at < LINE_BYTES_MAX => self.at += 1,
                Some(byte) if *byte > b' ' => return Ok(false),
                // The terminator or an error: `word` handles both.
                _ => {
                    self.word()?;
                }
            }
        }
        Ok(true)
    }

    /// Reads the remaining words and strips a trailing `noreply`, unless it is among the first
    /// `needed` words.
    fn words(&mut self, needed: usize) -> Result<Words<'a>, Unparsed> {
        let mut words = Words::default();
        while let word @ [_, ..] = self.word()? {
            words.words[words.count.min(WORDS_MAX - 1)] = word;
            words.count += 1;
        }
        if words.count > needed && words.as_slice().last() == Some(&&b"noreply"[..]) {
            words.noreply = true;
            words.count -= 1;
        }
        Ok(words)
    }

    /// `set` and the other storage commands: `KEY FLAGS EXPTIME BYTES [CAS] [noreply]`.
    fn store(&mut self, verb: Verb, with_cas: bool) -> Result<Request<'a>, Unparsed> {
        let words = self.words(1)?;
        let noreply = words.noreply;
        let ([key, flags, exptime, bytes], cas) = match words.as_slice().split_first_chunk() {
            Some((first, [])) if !with_cas => (*first, None),
            Some((first, [cas])) if with_cas => (*first, Some(*cas)),
            // A value of unknown length may follow.
            _ => return Err(Unparsed::Lost(NO_COMMAND)),
        };
        let value_bytes = value_bytes(bytes)?;
        let refused = |error| {
            let error = if noreply { "" } else { error };
            Unparsed::Refused(error, self.at + value_bytes + VALUE_END.len())
        };
        check_key(key).map_err(refused)?;
        let client_flags = unsigned(flags).and_then(|flags| u32::try_from(flags).ok());
        let cas = cas.map(unsigned);
        let (Some(client_flags), Some(exptime), true) =
            (client_flags, signed(exptime), cas != Some(None))
        else {
            return Err(refused(MALFORMED));
        };
        Ok(Request::Key(KeyRequest {
            value_bytes: Some(value_bytes),
            client_flags,
            exptime: Some(exptime),
            cas: cas.flatten(),
            ..KeyRequest::new(key, verb, Style::text(noreply))
        }))
    }

    /// `delete KEY`, `incr KEY DELTA`, `decr KEY DELTA` and `touch KEY EXPTIME`, each `[noreply]`.
    fn on_key(&mut self, verb: Verb) -> Result<Request<'a>, Unparsed> {
        let words = self.words(1)?;
        let refused = |error| {
            let error = if words.noreply { "" } else { error };
            Unparsed::Refused(error, self.at)
        };
        let (key, argument) = match (verb, words.as_slice()) {
            // Some clients still send the obsolete delay argument.
            (Verb::Delete, [key] | [key, b"0"]) => (*key, None),
            (Verb::Delete, _) => return Err(refused(MALFORMED)),
            (_, [key, argument]) => (*key, Some(*argument)),
            _ => return Err(refused(NO_COMMAND)),
        };
        check_key(key).map_err(refused)?;
        let mut request = KeyRequest::new(key, verb, Style::text(words.noreply));
        match (verb, argument) {
            (Verb::Touch, Some(time)) => {
                request.exptime = Some(signed(time).ok_or_else(|| refused(BAD_EXPTIME))?)
            }
            (_, Some(by)) => request.delta = unsigned(by).ok_or_else(|| refused(BAD_DELTA))?,
            _ => {}
        }
        Ok(Request::Key(request))
    }

    /// A meta command: `KEY [BYTES] FLAGS…`. Each flag is a letter with an optional argument.
    #[inline]
    fn meta(&mut self, verb: Verb) -> Result<Request<'a>, Unparsed> {
        let key = self.word()?;
        let mut request = KeyRequest::new(key, verb, Style::Meta(Meta::default()));
        if verb == Verb::Set {
            request.value_bytes = Some(value_bytes(self.word()?)?);
        }
        let mut flags = MetaFlags::of(verb);
        let mut read = check_key(key);
        while let Some((&flag, argument)) = self.word()?.split_first() {
            // Keep reading after an error, to find the start of the next request.
            read = read.and_then(|()| flags.read(flag, argument, &mut request));
        }
        if let Err(error) = read.and_then(|()| flags.end(&mut request)) {
            let value = request.value_bytes;
            let value = value.map_or(0, |bytes| bytes + VALUE_END.len());
            return Err(Unparsed::Refused(error, self.at + value));
        }
        request.style = Style::Meta(flags.meta);
        Ok(Request::Key(request))
    }

    /// Parses a command without a key.
    #[cold]
    fn other(&mut self, command: &[u8]) -> Result<Request<'a>, Unparsed> {
        let words = self.words(0)?;
        let other = match (command, words.as_slice()) {
            (b"mn", _) => Other::Noop,
            (b"version", _) => Other::Version,
            (b"verbosity", [_, ..]) => Other::Verbosity,
            (b"verbosity", []) if words.noreply => Other::Verbosity,
            (b"quit", _) => Other::Quit,
            (b"stats", []) => Other::Stats(b""),
            (b"stats", [b"cachedump", class, limit, ..]) => {
                let (class, limit) = unsigned(class)
                    .zip(unsigned(limit))
                    .ok_or(Unparsed::Refused(MALFORMED, self.at))?;
                let limit = if limit == 0 { u64::MAX } else { limit };
                dump(DumpFormat::Cachedump, class == SLAB_CLASS, limit)
            }
            (b"lru_crawler", [b"metadump", classes]) => {
                let mut listed = classes.split(|&byte| byte == b',');
                let has_keys = matches!(*classes, b"all" | b"hash")
                    || listed.any(|class| unsigned(class) == Some(SLAB_CLASS));
                dump(DumpFormat::Metadump, has_keys, u64::MAX)
            }
            (b"stats", [of, ..]) => Other::Stats(of),
            (b"flush_all", [] | [b"0"]) => Other::FlushAll,
            (b"flush_all", _) => {
                let error = match words.noreply {
                    true => "",
                    false => "CLIENT_ERROR flush_all with a delay is not supported",
                };
                return Err(Unparsed::Refused(error, self.at));
            }
            (_, [.., last]) if last.starts_with(b"HTTP/") => return Err(self.lost()),
            _ if command.first() == Some(&REQUEST_MAGIC) => return Err(self.lost()),
            _ => return Err(Unparsed::Refused(NO_COMMAND, self.at)),
        };
        // These commands exist only for their reply.
        let always_replies = matches!(
            other,
            Other::Noop | Other::Version | Other::Stats(_) | Other::Dump(_)
        );
        let style = Style::text(words.noreply && !always_replies);
        Ok(Request::Other { other, style })
    }

    /// The fatal error for another protocol or a control character.
    #[cold]
    fn lost(&self) -> Unparsed {
        Unparsed::Lost(match self.bytes.first() {
            Some(&REQUEST_MAGIC) => "ERROR a text connection cannot switch to the binary protocol",
            Some(b'A'..=b'Z') => "ERROR this port speaks memcached's protocol, not HTTP",
            _ => "CLIENT_ERROR control character in a line",
        })
    }
}

/// The words after the command name. Every command needs fewer than [`WORDS_MAX`].
#[derive(Default)]
struct Words<'a> {
    words: [&'a [u8]; WORDS_MAX],
    /// The number of words, including any that did not fit.
    count: usize,
    noreply: bool,
}

const WORDS_MAX: usize = 7;

impl<'a> Words<'a> {
    /// The words. If there were too many, the first few and the last.
    fn as_slice(&self) -> &[&'a [u8]] {
        &self.words[..self.count.min(WORDS_MAX)]
    }
}

fn dump(format: DumpFormat, has_keys: bool, limit: u64) -> Other<'static> {
    let limit = if has_keys { limit } else { 0 };
    Other::Dump(DumpRequest { format, limit })
}

fn check_key(key: &[u8]) -> Result<(), &'static str> {
    // `Line::word` has already excluded spaces and control characters.
    match key.len() {
        1..=KEY_BYTES_MAX => Ok(()),
        _ => Err(MALFORMED),
    }
}

/// Parses a value's length. Failure is fatal: the value could otherwise be mistaken for a request.
#[inline]
fn value_bytes(word: &[u8]) -> Result<usize, Unparsed> {
    match unsigned(word) {
        Some(bytes) if bytes <= VALUE_BYTES_MAX => Ok(bytes as usize),
        _ => Err(Unparsed::Lost(MALFORMED)),
    }
}

#[cfg(test)]
mod tests {
    use super::super::style::Opaque;
    use super::*;
    use crate::commands::lease::{LEASE_MS_MAX, Refresh};

    fn parse(line: &[u8]) -> Result<Parsed<'_>, Unparsed> {
        Parser::new(10_000).parse(line)
    }

    fn on_key(line: &str) -> KeyRequest<'_> {
        let parsed = parse(line.as_bytes()).unwrap_or_else(|why| panic!("{line:?}: {why:?}"));
        assert_eq!(parsed.len, line.len());
        match parsed.request {
            Request::Key(request) => request,
            other => panic!("{line:?}: {other:?}"),
        }
    }

    fn text(key: &str, verb: Verb) -> KeyRequest<'_> {
        KeyRequest::new(key.as_bytes(), verb, Style::text(false))
    }

    #[test]
    fn text_commands_say_what_to_do_with_a_key() {
        let put = KeyRequest {
            value_bytes: Some(5),
            client_flags: 7,
            exptime: Some(60),
            ..text("k", Verb::Set)
        };
        assert_eq!(on_key("set k 7 60 5\r\n"), put);
        assert_eq!(on_key("set  k 7 60 5 \n"), put);
        let verb = Verb::Prepend;
        assert_eq!(on_key("prepend k 7 60 5\r\n"), KeyRequest { verb, ..put });
        let cas = Some(9);
        assert_eq!(on_key("cas k 7 60 5 9\r\n"), KeyRequest { cas, ..put });
        let style = Style::text(true);
        assert_eq!(
            on_key("set k 7 60 5 noreply\r\n"),
            KeyRequest { style, ..put }
        );
        assert_eq!(on_key("cas k 7 60 5 9 noreply\r\n").style, style);
        assert_eq!(on_key("delete k\r\n"), text("k", Verb::Delete));
        assert_eq!(on_key("delete k 0\r\n"), text("k", Verb::Delete));
        assert_eq!(on_key("delete k noreply\r\n").style, style);
        assert_eq!(on_key("delete noreply\r\n"), text("noreply", Verb::Delete));
        let delta = u64::MAX;
        let incremented = KeyRequest {
            delta,
            ..text("k", Verb::Increment)
        };
        assert_eq!(on_key("incr k 18446744073709551615\r\n"), incremented);
        let exptime = Some(-1);
        assert_eq!(
            on_key("touch k -1\r\n"),
            KeyRequest {
                exptime,
                ..text("k", Verb::Touch)
            }
        );
        // `noreply` is a valid key.
        assert_eq!(on_key("get noreply\r\n").key, b"noreply");
    }

    #[test]
    fn each_key_of_a_line_is_a_request() {
        let mut parser = Parser::new(10_000);
        let mut rest = &b"gats 30 one two  three \r\nget four\r\n"[..];
        let mut seen = Vec::new();
        while let Ok(parsed) = parser.parse(rest) {
            let Request::Key(request) = parsed.request else {
                panic!("{parsed:?}");
            };
            let Style::Text(text) = request.style else {
                panic!("{parsed:?}");
            };
            seen.push((request.key, request.exptime, text.with_cas, text.place));
            parser.go_on(parsed.rest);
            rest = &rest[parsed.len..];
        }
        let expected: [(&[u8], _, _, _); 4] = [
            (b"one", Some(30), true, Place::Between),
            (b"two", Some(30), true, Place::Between),
            (b"three", Some(30), true, Place::Last),
            (b"four", None, false, Place::Only),
        ];
        assert_eq!(seen, expected);
        assert!(rest.is_empty());
    }

    #[test]
    fn a_line_of_keys_is_read_when_it_is_whole() {
        let line = b"get one two three\r\n";
        for end in 0..line.len() {
            assert_eq!(parse(&line[..end]), Err(Unparsed::Incomplete), "{end}");
        }
        let endless = [&b"get"[..], &b" key".repeat(3_000)].concat();
        assert_eq!(parse(&endless[..9_999]), Err(Unparsed::Long(None)));
        assert_eq!(parse(&endless), Err(Unparsed::Long(Some(TOO_LONG))));
        let whole = [&endless[..], b"\r\n"].concat();
        assert_eq!(parse(&whole), Err(Unparsed::Long(Some(TOO_LONG))));
    }

    #[test]
    fn meta_commands_say_the_same_with_flags() {
        let meta = |returned: &[u8]| {
            let mut meta = Meta::default();
            returned.iter().for_each(|flag| meta.add_returned(*flag));
            meta
        };
        let get = on_key("mg k t O123 c v q\r\n");
        let mut expected = meta(b"tOc");
        expected.opaque = Opaque::new(b"123").unwrap();
        (expected.with_value, expected.is_quiet) = (true, true);
        assert_eq!((get.verb, get.style), (Verb::Get, Style::Meta(expected)));
        let put = on_key("ms k 5 T60 F7 C9 c\r\n");
        let expected = KeyRequest {
            value_bytes: Some(5),
            client_flags: 7,
            exptime: Some(60),
            cas: Some(9),
            ..KeyRequest::new(b"k", Verb::Set, Style::Meta(meta(b"c")))
        };
        assert_eq!(put, expected);
        assert_eq!(on_key("ms k 5 ME\r\n").verb, Verb::Add);
        assert_eq!(on_key("md k x T60\r\n").verb, Verb::Clear);
        let counted = on_key("ma k MD D3 N60 J13\r\n");
        assert_eq!((counted.verb, counted.delta), (Verb::Decrement, 3));
        assert_eq!(counted.initial, Some((13, 60)));
        assert_eq!(on_key("ma k J13\r\n").initial, None);
        let recached = on_key("mg k v N0 R10\r\n").lease.unwrap();
        assert_eq!(recached.lease_ms, LEASE_MS_MAX);
        assert_eq!(recached.refresh, Refresh::Within(10_000));
        assert!(recached.of_missing && !on_key("mg k R10\r\n").lease.unwrap().of_missing);
        assert_eq!(on_key("md k I T60\r\n").verb, Verb::Invalidate);
    }

    #[test]
    fn what_is_refused_is_passed_over_with_its_value() {
        for (line, error, value) in [
            ("get\r\n", "ERROR", 0),
            ("nothing k\r\n", "ERROR", 0),
            (
                "incr k x\r\n",
                "CLIENT_ERROR invalid numeric delta argument",
                0,
            ),
            ("incr k x noreply\r\n", "", 0),
            ("set k 4294967296 0 5\r\n", MALFORMED, 7),
            ("set k x 0 5 noreply\r\n", "", 7),
            (
                "ms k 5 MX\r\n",
                "CLIENT_ERROR invalid mode for ms M token",
                7,
            ),
            ("ms k 5 q q c\r\n", "CLIENT_ERROR duplicate flag", 7),
            ("mg k @\r\n", "CLIENT_ERROR invalid flag", 0),
        ] {
            let refused = Unparsed::Refused(error, line.len() + value);
            assert_eq!(parse(line.as_bytes()), Err(refused), "{line:?}");
        }
        for flag in ["I", "E5", "h", "l", "u"] {
            let line = format!("mg k v {flag}\r\n");
            match parse(line.as_bytes()) {
                Err(Unparsed::Refused(error, _)) if error.contains(&flag[..1]) => {}
                other => panic!("{line:?}: {other:?}"),
            }
        }
        let long = "k".repeat(KEY_BYTES_MAX + 1);
        for line in [format!("get {long}\r\n"), format!("get {long} b\r\n")] {
            let refused = Unparsed::Refused(MALFORMED, line.len());
            assert_eq!(parse(line.as_bytes()), Err(refused));
        }
    }

    #[test]
    fn nobody_guesses_where_the_next_request_begins() {
        for line in [
            &b"set k 0 0\r\n"[..],
            b"set k 0 0 -1\r\n",
            b"set k 0 0 99999999999\r\n",
            b"ms k\r\n",
            b"ms k S5\r\n",
            b"get a\0b\r\n",
            b"get a\rb\r\n",
            b"POST / HTTP/1.1\r\n",
            b"\x80\x0a\0\0",
            b"\x80\0\0\0",
            &[b'a'; LINE_BYTES_MAX],
        ] {
            let parsed = parse(line);
            let shown = line.escape_ascii();
            assert!(
                matches!(parsed, Err(Unparsed::Lost(_))),
                "{shown}: {parsed:?}"
            );
        }
    }
}
