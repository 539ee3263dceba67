//! Key filters for listings: a prefix, or a glob with the syntax of Go's `path.Match`.
//!
//! `*` matches any run of characters but `/`, `?` one character but `/`, `[…]` one
//! of a class (`^` negates, `a-z` is a range, `\` escapes). A pattern is checked
//! whole before it is used. Matching goes back only to the last star, so its time
//! is bounded by the product of the lengths.
//!
//! Keys are matched as UTF-8, and each invalid byte counts as one character.
//!
//! Redis patterns differ: they match bytes, `/` is not special, and every pattern is valid.

/// Which keys to list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeyFilter {
    /// Keys with this prefix, which may be empty.
    Prefix(Vec<u8>),
    /// Keys that match a Go-style glob.
    Glob(Pattern),
    /// Keys that match a Redis pattern.
    Redis(Vec<u8>),
}

/// A validated glob.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pattern {
    parts: Vec<Part>,
}

/// The pattern is malformed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BadPattern;

#[derive(Clone, Debug, PartialEq, Eq)]
enum Part {
    Star,
    One,
    Literal(Char),
    Class {
        negated: bool,
        ranges: Vec<(Char, Char)>,
    },
}

/// A code point, or 0x11_0000 plus the value of a byte that is invalid UTF-8.
type Char = u32;

impl KeyFilter {
    /// Parses the `q` parameter: a glob if it contains any of `*?[`, otherwise a prefix.
    ///
    /// # Errors
    ///
    /// [`BadPattern`] for a malformed pattern.
    pub fn parse(q: &[u8]) -> Result<Self, BadPattern> {
        if q.iter().any(|byte| matches!(byte, b'*' | b'?' | b'[')) {
            Pattern::new(q).map(Self::Glob)
        } else {
            Ok(Self::Prefix(q.to_vec()))
        }
    }

    pub fn matches(&self, key: &[u8]) -> bool {
        match self {
            Self::Prefix(prefix) => key.starts_with(prefix),
            Self::Glob(pattern) => pattern.matches(key),
            Self::Redis(pattern) => matches_redis(pattern, key),
        }
    }
}

/// The bytes of a Redis pattern that do not stand for themselves.
pub const REDIS_SPECIALS: [u8; 4] = *b"*?[\\";

/// How many bytes at the start of a Redis pattern stand for themselves.
pub fn literal_len(pattern: &[u8]) -> usize {
    let is_literal = |byte: &&u8| !REDIS_SPECIALS.contains(byte);
    pattern.iter().take_while(is_literal).count()
}

/// Whether all of `text` matches a Redis pattern.
pub fn matches_redis(mut pattern: &[u8], mut text: &[u8]) -> bool {
    // For backtracking: the pattern after the last star, and the text that the star has left.
    let mut retry: Option<(&[u8], &[u8])> = None;
    loop {
        let next = match (pattern, text) {
            ([], []) => return true,
            ([b'*', rest @ ..], _) => {
                // Plain bytes up to the end or the next star need no backtracking.
                let (literal, behind) = rest.split_at(literal_len(rest));
                match behind {
                    [] => return text.ends_with(literal),
                    [b'*', ..] => match memchr::memmem::find(text, literal) {
                        Some(at) => (pattern, text) = (behind, &text[at + literal.len()..]),
                        None => return false,
                    },
                    _ => (pattern, retry) = (rest, Some((rest, text))),
                }
                continue;
            }
            (_, []) => return false,
            (_, [byte, ..]) => after_byte(pattern, *byte),
        };
        match (next, retry) {
            (Some(rest), _) => (pattern, text) = (rest, &text[1..]),
            (None, Some((rest, [_, untaken @ ..]))) => {
                retry = Some((rest, untaken));
                (pattern, text) = (rest, untaken);
            }
            (None, _) => return false,
        }
    }
}

/// Matches `byte` against the first element of `pattern`, and returns the rest on success.
fn after_byte(pattern: &[u8], byte: u8) -> Option<&[u8]> {
    match pattern {
        [b'?', rest @ ..] => Some(rest),
        [b'[', class @ ..] => {
            let (is_negated, mut class) = match class {
                [b'^', class @ ..] => (true, class),
                class => (false, class),
            };
            let mut is_in = false;
            // An unclosed class extends to the end of the pattern.
            while let [first, rest @ ..] = class {
                class = match (first, rest) {
                    (b']', _) => break,
                    (b'\\', [escaped, rest @ ..]) => {
                        is_in |= *escaped == byte;
                        rest
                    }
                    (low, [b'-', high, rest @ ..]) => {
                        is_in |= (*low.min(high)..=*low.max(high)).contains(&byte);
                        rest
                    }
                    _ => {
                        is_in |= *first == byte;
                        rest
                    }
                };
            }
            (is_in != is_negated).then(|| class.get(1..).unwrap_or_default())
        }
        [b'\\', escaped, rest @ ..] => (*escaped == byte).then_some(rest),
        [first, rest @ ..] => (*first == byte).then_some(rest),
        [] => None,
    }
}

impl Pattern {
    /// Parses and validates a pattern.
    ///
    /// # Errors
    ///
    /// [`BadPattern`] for an unfinished class or escape, or an empty class. A reversed range is
    /// valid and matches nothing.
    pub fn new(pattern: &[u8]) -> Result<Self, BadPattern> {
        let mut chars = Chars(pattern);
        let mut parts = Vec::new();
        while let Some(char) = chars.next() {
            parts.push(match char {
                STAR => Part::Star,
                QUESTION => Part::One,
                OPEN => class(&mut chars)?,
                ESCAPE => Part::Literal(chars.next().ok_or(BadPattern)?),
                char => Part::Literal(char),
            });
        }
        Ok(Self { parts })
    }

    /// Whether the whole of `text` matches.
    pub fn matches(&self, text: &[u8]) -> bool {
        let mut text = Chars(text);
        let mut part = 0;
        // For backtracking: the part after the last star, and the text that the star has left.
        let mut retry: Option<(usize, Chars<'_>)> = None;
        loop {
            let before = text;
            let next = text.next();
            match (self.parts.get(part), next) {
                (Some(Part::Star), _) => {
                    text = before;
                    part += 1;
                    retry = Some((part, before));
                    continue;
                }
                (None, None) => return true,
                (Some(expected), Some(char)) if expected.takes(char) => {
                    part += 1;
                    continue;
                }
                _ => {}
            }
            // Mismatch: let the last star consume one more character.
            let Some((after_star, mut untaken)) = retry else {
                return false;
            };
            if let None | Some(SLASH) = untaken.next() {
                return false;
            }
            retry = Some((after_star, untaken));
            (part, text) = (after_star, untaken);
        }
    }
}

impl Part {
    fn takes(&self, char: Char) -> bool {
        match self {
            Self::Star => false,
            Self::One => char != SLASH,
            Self::Literal(literal) => *literal == char,
            Self::Class { negated, ranges } => {
                ranges
                    .iter()
                    .any(|(low, high)| (*low..=*high).contains(&char))
                    != *negated
            }
        }
    }
}

const STAR: Char = b'*' as Char;
const QUESTION: Char = b'?' as Char;
const OPEN: Char = b'[' as Char;
const CLOSE: Char = b']' as Char;
const ESCAPE: Char = b'\\' as Char;
const NOT: Char = b'^' as Char;
const DASH: Char = b'-' as Char;
const SLASH: Char = b'/' as Char;

/// Parses a character class after its `[`.
fn class(chars: &mut Chars<'_>) -> Result<Part, BadPattern> {
    let negated = chars.takes(NOT);
    let mut ranges = Vec::new();
    while ranges.is_empty() || !chars.takes(CLOSE) {
        let low = class_char(chars)?;
        ranges.push(match chars.takes(DASH) {
            true => (low, class_char(chars)?),
            false => (low, low),
        });
    }
    Ok(Part::Class { negated, ranges })
}

fn class_char(chars: &mut Chars<'_>) -> Result<Char, BadPattern> {
    match chars.next() {
        None | Some(DASH | CLOSE) => Err(BadPattern),
        Some(ESCAPE) => chars.next().ok_or(BadPattern),
        Some(char) => Ok(char),
    }
}

/// The characters of a byte string.
#[derive(Clone, Copy)]
struct Chars<'a>(&'a [u8]);

impl Chars<'_> {
    /// Consumes the next character if it is `expected`.
    fn takes(&mut self, expected: Char) -> bool {
        let mut ahead = *self;
        ahead.next() == Some(expected) && self.next().is_some()
    }
}

impl Iterator for Chars<'_> {
    type Item = Char;

    fn next(&mut self) -> Option<Char> {
        let (&first, rest) = self.0.split_first()?;
        if first.is_ascii() {
            self.0 = rest;
            return Some(Char::from(first));
        }
        let len = (2..=self.0.len().min(4)).find_map(|len| {
            let char = std::str::from_utf8(&self.0[..len]).ok()?.chars().next()?;
            Some((len, Char::from(char)))
        });
        let (len, char) = len.unwrap_or((1, 0x11_0000 + Char::from(first)));
        self.0 = &self.0[len..];
        Some(char)
    }
}

/// All words of these letters, up to a length.
#[cfg(test)]
pub fn words(letters: &[u8], len_max: usize) -> Vec<Vec<u8>> {
    let mut words = vec![Vec::new()];
    for word in len_max
        .checked_sub(1)
        .map_or(Vec::new(), |it| self::words(letters, it))
    {
        words.extend(
            letters
                .iter()
                .map(|&letter| [&word[..], &[letter]].concat()),
        );
    }
    words
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_match_as_in_go() {
        for (pattern, text, matches) in [
            ("abc", "abc", true),
            ("*", "abc", true),
            ("*c", "abc", true),
            ("a*", "a", true),
            ("a*", "ab/c", false),
            ("a*/b", "abc/b", true),
            ("a*/b", "a/c/b", false),
            ("a*b*c*d*e*/f", "axbxcxdxe/f", true),
            ("a*b*c*d*e*/f", "axbxcxdxexxx/f", true),
            ("a*b*c*d*e*/f", "axbxcxdxe/xxx/f", false),
            ("a*b?c*x", "abxbbxdbxebxczzx", true),
            ("a*b?c*x", "abxbbxdbxebxczzy", false),
            ("ab[c]", "abc", true),
            ("ab[b-d]", "abc", true),
            ("ab[e-g]", "abc", false),
            ("ab[^c]", "abc", false),
            ("ab[^e-g]", "abc", true),
            ("a\\*b", "a*b", true),
            ("a\\*b", "ab", false),
            ("a?b", "a\u{263a}b", true),
            ("a[^a]b", "a\u{263a}b", true),
            ("a???b", "a\u{263a}b", false),
            ("[a-\u{3b6}]*", "\u{3b1}", true),
            ("*[a-\u{3b6}]", "A", false),
            ("a?b", "a/b", false),
            ("a*b", "a/b", false),
            ("[\\]a]", "]", true),
            ("[\\-]", "-", true),
            ("[x\\-]", "x", true),
            ("[x\\-]", "z", false),
            ("[z-a]", "m", false),
            ("*x", "xxx", true),
            ("", "", true),
            ("*", "", true),
        ] {
            let checked = Pattern::new(pattern.as_bytes()).unwrap();
            assert_eq!(
                checked.matches(text.as_bytes()),
                matches,
                "{pattern:?} {text:?}"
            );
        }
    }

    #[test]
    fn patterns_of_redis_are_about_bytes() {
        for (pattern, text, matches) in [
            ("*", "a/b", true),
            ("", "", true),
            ("", "a", false),
            ("a*/b", "a/c/b", true),
            ("a*b*c", "abxbxc", true),
            ("a*b*c", "abxbxcd", false),
            ("h?llo", "h/llo", true),
            ("h[ae]llo", "hello", true),
            ("h[^e]llo", "hello", false),
            ("h[c-a]llo", "hbllo", true),
            ("h[a\\]]", "h]", true),
            ("a\\*", "a*", true),
            ("a\\*", "ab", false),
            ("a[b", "ab", true),
            ("a\\", "a\\", true),
            ("?", "ä", false),
        ] {
            let filter = KeyFilter::Redis(pattern.into());
            assert_eq!(
                filter.matches(text.as_bytes()),
                matches,
                "{pattern:?} {text:?}"
            );
        }
    }

    #[test]
    fn redis_stars_match_as_their_definition_says() {
        fn defined(pattern: &[u8], text: &[u8]) -> bool {
            match (pattern, text) {
                ([b'*', rest @ ..], _) => (0..=text.len()).any(|at| defined(rest, &text[at..])),
                ([one, rest @ ..], [byte, more @ ..]) => {
                    (one == byte || *one == b'?') && defined(rest, more)
                }
                _ => pattern.is_empty() && text.is_empty(),
            }
        }
        let texts = words(b"ab", 5);
        for pattern in words(b"ab*?", 5) {
            for text in &texts {
                let expected = defined(&pattern, text);
                assert_eq!(
                    matches_redis(&pattern, text),
                    expected,
                    "{pattern:?} {text:?}"
                );
            }
        }
    }

    #[test]
    fn malformed_patterns_are_refused_whatever_the_text() {
        for pattern in [
            "[]a]", "[-]", "[x-]", "[-x]", "\\", "[a-b-c]", "[", "[^", "[^bc", "a[", "abc[", "*[",
        ] {
            assert_eq!(
                Pattern::new(pattern.as_bytes()),
                Err(BadPattern),
                "{pattern:?}"
            );
        }
    }

    #[test]
    fn without_wildcards_it_is_a_prefix() {
        let filter = KeyFilter::parse(b"a\\").unwrap();
        assert!(filter.matches(b"a\\b") && !filter.matches(b"ab"));
        assert!(KeyFilter::parse(b"").unwrap().matches(b"anything"));
    }

    #[test]
    fn many_stars_take_bounded_time() {
        let pattern = Pattern::new("a*".repeat(100).as_bytes()).unwrap();
        let mut text = "a".repeat(1000).into_bytes();
        text.push(b'/');
        assert!(!pattern.matches(&text));
    }

    #[test]
    fn bytes_that_are_no_text_are_characters_too() {
        assert!(Pattern::new(b"?\xff").unwrap().matches(b"\xfe\xff"));
    }
}
