//! A script's text, its SHA-1, and the flags in its first line.

use std::sync::OnceLock;
use std::sync::atomic::AtomicBool;

use aws_lc_rs::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};

use crate::clients::redis::reply::Error;

/// The length of a SHA-1 in hexadecimal.
pub const HASH_DIGITS: usize = 40;

/// A SHA-1 in lowercase hexadecimal.
pub type Hash = [u8; HASH_DIGITS];

/// Makes the inputs local variables, so that no run writes a global. It adds no line.
const DECLARATION: &[u8] = b"local KEYS, ARGV = ...; ";

/// The keys that a script's commands can name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NamedKeys {
    Declared,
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
    /// Whether its text has the word `publish`. Set when it is first needed.
    may_publish: OnceLock<bool>,
    /// For speed only: whether its last run was slow or has published, so that the next would be put off.
    pub takes_turns: AtomicBool,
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
            may_publish: OnceLock::new(),
            takes_turns: AtomicBool::new(false),
            shebang_bytes: shebang.len(),
        })
    }

    /// The Lua source. It begins with text, so Luau never takes it for bytecode.
    pub(super) fn source(&self) -> Vec<u8> {
        [DECLARATION, &self.text[self.shebang_bytes..]].concat()
    }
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
