//! A script's text, its SHA-1, and the flags in its first line.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU32};

use aws_lc_rs::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};

use super::tokens;
use crate::redis::reply::Error;

/// The length of a SHA-1 in hexadecimal.
pub const HASH_DIGITS: usize = 40;

/// A SHA-1 in lowercase hexadecimal.
pub type Hash = [u8; HASH_DIGITS];

/// Makes the inputs local variables, so that no run writes a global. It adds no line.
const DECLARATION: &[u8] = b"local KEYS, ARGV = ...; ";

/// The keys that a script's commands can name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum NamedKeys {
    Declared,
    /// Any, but its commands are known, and none lists keys or selects a database.
    Computed,
    Any,
}

/// A script that compiles.
#[derive(Debug)]
pub struct Script {
    pub hash: Hash,
    pub text: Box<[u8]>,
    /// Whether it has the flag `no-writes`.
    pub is_read_only: bool,
    /// Set when it is first needed.
    pub named_keys: OnceLock<NamedKeys>,
    /// Whether it names a command on parts of a string. Set when it is first needed.
    pub works_on_parts: OnceLock<bool>,
    /// Whether it calls a command that deletes. Set when it is first needed.
    pub may_delete: OnceLock<bool>,
    /// Whether its text has the word `publish`. Set when it is first needed.
    may_publish: OnceLock<bool>,
    /// Set when it is first needed.
    counts_receivers: OnceLock<bool>,
    /// For speed only: whether its last run was slow or has published, so that the next would be put off.
    pub takes_turns: AtomicBool,
    /// For speed only: how many of its last runs on its first key have needed further keys.
    pub runs_beyond_first_key: AtomicU32,
    /// The length of the `#!` line, if there is one.
    shebang_bytes: usize,
}

/// The SHA-1 of a text.
pub fn hash_of(text: &[u8]) -> Hash {
    let digest = digest(&SHA1_FOR_LEGACY_USE_ONLY, text);
    std::array::from_fn(|place| {
        let byte = digest.as_ref()[place / 2];
        let digit = if place % 2 == 0 { byte >> 4 } else { byte & 15 };
        b"0123456789abcdef"[usize::from(digit)]
    })
}

impl Script {
    /// Whether it may publish, provided that it computes no command's name.
    pub fn may_publish(&self) -> bool {
        let word = b"publish";
        let has_word = || (self.text.windows(word.len())).any(|it| it.eq_ignore_ascii_case(word));
        *self.may_publish.get_or_init(has_word)
    }

    /// Whether its text uses the reply of a PUBLISH, or of a command whose name it computes.
    pub fn counts_receivers(&self) -> bool {
        *self
            .counts_receivers
            .get_or_init(|| uses_reply_of_publish(&self.text))
    }

    /// Reads the flags. The caller has yet to compile the script.
    pub(super) fn new(hash: Hash, text: &[u8]) -> Result<Self, Error> {
        let shebang = match text.starts_with(b"#!") {
            true => memchr::memchr(b'\n', text).map(|end| &text[..end]),
            false => Some(&text[..0]),
        };
        let shebang = shebang.ok_or_else(|| Error::new("Invalid script shebang"))?;
        Ok(Self {
            hash,
            text: text.into(),
            is_read_only: forbids_writes(&String::from_utf8_lossy(shebang))?,
            named_keys: OnceLock::new(),
            works_on_parts: OnceLock::new(),
            may_delete: OnceLock::new(),
            may_publish: OnceLock::new(),
            counts_receivers: OnceLock::new(),
            takes_turns: AtomicBool::new(false),
            runs_beyond_first_key: AtomicU32::new(0),
            shebang_bytes: shebang.len(),
        })
    }

    /// The Lua source. It begins with text, so Luau never takes it for bytecode.
    pub(super) fn source(&self) -> Vec<u8> {
        [DECLARATION, &self.text[self.shebang_bytes..]].concat()
    }
}

fn uses_reply_of_publish(text: &[u8]) -> bool {
    let tokens = Vec::from_iter(tokens::of(text).filter(|it| !tokens::is_blank(it)));
    let is_name = |token: &[u8]| {
        let inner = token.get(1..token.len() - 1).unwrap_or_default();
        inner.eq_ignore_ascii_case(b"publish") || inner.eq_ignore_ascii_case(b"spublish")
    };
    (0..tokens.len()).any(|at| match (&tokens[..at], tokens[at]) {
        (
            [
                before @ ..,
                b"redis" | b"server",
                b".",
                b"call" | b"pcall",
                b"(",
            ],
            name,
        ) => (is_name(name) || !matches!(name, [b'"' | b'\'', ..])) && !ends_statement(before),
        ([before @ .., _, b"("], name @ [b'"' | b'\'', ..]) => {
            is_name(name) && !ends_statement(before)
        }
        (_, name @ [b'"' | b'\'', ..]) => is_name(name),
        _ => false,
    })
}

/// Whether a call that follows these tokens is a statement, and so drops its result.
fn ends_statement(tokens: &[&[u8]]) -> bool {
    tokens.last().is_none_or(|&last| match last {
        b"return" | b"if" | b"elseif" | b"while" | b"until" | b"and" | b"or" | b"not" | b"in" => {
            false
        }
        b")" | b"]" | b"}" | b";" | [b'"' | b'\'', ..] | [b'[', _, ..] => true,
        _ => last[0].is_ascii_alphanumeric() || last[0] == b'_',
    })
}

/// Checks a line such as `#!lua flags=no-writes,allow-stale`.
fn forbids_writes(shebang: &str) -> Result<bool, Error> {
    let unexpected = |what, word| Error::new(format!("{what}: {word:.64}"));
    let mut words = shebang.split_ascii_whitespace();
    if let Some(engine) = words.next().filter(|&engine| engine != "#!lua") {
        return Err(unexpected("Unexpected engine in script shebang", engine));
    }
    let mut forbids = false;
    for option in words {
        let flags = option.strip_prefix("flags=");
        let flags = flags.ok_or_else(|| unexpected("Unknown lua shebang option", option))?;
        for flag in flags.split_terminator(',') {
            match flag {
                "no-writes" => forbids = true,
                // These concern states that a node never has.
                "allow-oom" | "allow-stale" | "no-cluster" | "allow-cross-slot-keys" => {}
                _ => return Err(unexpected("Unexpected flag in script shebang", flag)),
            }
        }
    }
    Ok(forbids)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_publish_within_an_expression_has_its_reply_used() {
        for (text, is_used) in [
            (
                "redis.call('publish', 'c', 1) return redis.call('get', 'k')",
                false,
            ),
            ("if x then redis.call(ARGV[1], 'c', 1) end", false),
            ("local call = redis.call call('PUBLISH', 'c', 1)", false),
            ("return redis.call('publish', 'c', 1)", true),
            ("if redis.pcall(\"SPUBLISH\", 'c', 1) == 0 then end", true),
            ("local n = redis.call(ARGV[1], 'c', 1)", true),
            (
                "local call = redis.call local n = call('publish', 'c', 1)",
                true,
            ),
            ("local _, n = pcall(redis.call, 'publish', 'c', 1)", true),
        ] {
            assert_eq!(uses_reply_of_publish(text.as_bytes()), is_used, "{text}");
        }
    }
}
