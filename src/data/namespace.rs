//! Namespaces are separate key spaces: Redis databases, and `/v1/ns/{namespace}/…` over HTTP.
//!
//! The namespace is encoded in the stored key, so replication, placement and digests can ignore it:
//!
//! ```text
//! in the default namespace   the key itself
//!                            FF 00 key               if it is empty, or begins with FF
//! in any other one           FF length name key
//! ```
//!
//! `FF` never occurs in UTF-8, so text keys in the default namespace are stored unchanged. Distinct
//! keys always have distinct stored forms.
//!
//! The longest keys leave no room for `FF 00`, and the limit on stored keys is part of the peer
//! protocol. Such a key is stored unescaped, unless it spells the stored form of another key.

use std::borrow::{Borrow, Cow};
use std::fmt;

use crate::duration::GoDuration;

/// The longest stored key.
pub const KEY_BYTES_MAX: usize = 1024;

/// The longest name of a namespace.
pub const NAME_BYTES_MAX: usize = 63;

/// The number of Redis databases. It matches Redis's default and is not a technical limit.
pub const DATABASES: u32 = 16;

/// The first byte of every stored key that has a namespace prefix.
const MARKER: u8 = 0xFF;

/// The default namespace's name: it is Redis database 0.
const DEFAULT_NAME: &str = "0";

/// A namespace, by its name.
//
// Names have no zeros in them, so the order of padded names is that of the names.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Namespace {
    /// The zero-padded name; all zeros for the default namespace.
    name: [u8; NAME_BYTES_MAX],
    length: u8,
}

impl Namespace {
    /// The namespace of requests that specify none.
    pub const DEFAULT: Self = Self {
        name: [0; NAME_BYTES_MAX],
        length: 0,
    };

    /// Holds Redis scripts. Clients cannot address it.
    pub const SCRIPTS: Self = Self::of(b"-script");
    /// Holds the commit records of transactions. Clients cannot address it.
    pub const RECORDS: Self = Self::of(b"-record");
    /// Those that have no keys of clients.
    pub const INTERNAL: [Self; 2] = [Self::SCRIPTS, Self::RECORDS];

    /// Parses a name: 1 to [`NAME_BYTES_MAX`] letters, digits, `.`, `_` and `-`, starting with a
    /// letter or digit. `0` is the default namespace.
    pub fn parse(name: &[u8]) -> Option<Self> {
        let is_named = name.first()?.is_ascii_alphanumeric()
            && name.len() <= NAME_BYTES_MAX
            && name
                .iter()
                .all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(byte));
        is_named.then(|| match name == DEFAULT_NAME.as_bytes() {
            true => Self::DEFAULT,
            false => Self::of(name),
        })
    }

    /// The namespace with this name in stored keys, unless it is the default one.
    pub fn of_stored(name: &[u8]) -> Option<Self> {
        let hidden = Self::INTERNAL.into_iter().find(|it| name == it.as_bytes());
        hidden.or_else(|| Self::parse(name).filter(|it| *it != Self::DEFAULT))
    }

    /// Its number as a Redis database, if it is one.
    pub fn database(&self) -> Option<u32> {
        let number = self.name().parse().ok();
        number.filter(|&number| Self::of_database(number) == *self)
    }

    /// The namespace of a Redis database number.
    pub fn of_database(number: u32) -> Self {
        match number {
            0 => Self::DEFAULT,
            number => Self::of(number.to_string().as_bytes()),
        }
    }

    const fn of(name: &[u8]) -> Self {
        let mut namespace = Self::DEFAULT;
        namespace
            .name
            .split_at_mut(name.len())
            .0
            .copy_from_slice(name);
        namespace.length = name.len() as u8;
        namespace
    }

    /// The name that clients use.
    pub fn name(&self) -> &str {
        match self.length {
            0 => DEFAULT_NAME,
            _ => std::str::from_utf8(self.as_bytes()).unwrap_or_default(),
        }
    }

    /// The stored name; empty for the default namespace.
    #[inline]
    pub fn as_bytes(&self) -> &[u8] {
        &self.name[..usize::from(self.length)]
    }

    /// Encodes a key in stored form. Does not allocate for text keys in the default namespace.
    #[inline]
    pub fn stored<'k>(&self, key: &'k [u8]) -> Cow<'k, [u8]> {
        match key.first() {
            Some(&first) if first != MARKER && self.length == 0 => Cow::Borrowed(key),
            _ if self.length == 0 && is_unescaped(key) => Cow::Borrowed(key),
            _ => Cow::Owned([&[MARKER, self.length], self.as_bytes(), key].concat()),
        }
    }

    /// The length of the key's stored form.
    #[inline]
    pub fn stored_bytes(&self, key: &[u8]) -> usize {
        match key.first() {
            Some(&first) if first != MARKER && self.length == 0 => key.len(),
            _ if self.length == 0 && is_unescaped(key) => key.len(),
            _ => 2 + usize::from(self.length) + key.len(),
        }
    }

    /// Decodes a stored key; `None` if it belongs to another namespace.
    #[inline]
    pub fn key<'k>(&self, stored: &'k [u8]) -> Option<&'k [u8]> {
        let (name, key) = split(stored);
        (name == self.as_bytes()).then_some(key)
    }
}

impl Default for Namespace {
    fn default() -> Self {
        Self::DEFAULT
    }
}

/// Per-namespace TTLs. `shop=1h/24h` gives `shop` a default TTL of an hour and a maximum of a day.
/// Either may be omitted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NamespaceTtls(Vec<NamespaceTtl>);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct NamespaceTtl {
    namespace: Namespace,
    default_ms: Option<u64>,
    greatest_ms: Option<u64>,
}

impl NamespaceTtls {
    /// Parses a comma-separated list; `None` if it is malformed or repeats a namespace.
    pub fn parse(text: &str) -> Option<Self> {
        let entries = text.split(',').map(str::trim);
        let mut ttls: Vec<NamespaceTtl> = Vec::new();
        for entry in entries.filter(|entry| !entry.is_empty()) {
            let (name, entry) = entry.split_once('=')?;
            let namespace = Namespace::parse(name.as_bytes())?;
            let (default, greatest) = entry.split_once('/').unwrap_or((entry, ""));
            let entry = NamespaceTtl {
                namespace,
                default_ms: milliseconds(default)?,
                greatest_ms: milliseconds(greatest)?,
            };
            let is_named = ttls.iter().any(|other| other.namespace == namespace);
            let says_nothing = entry.default_ms.or(entry.greatest_ms).is_none();
            let contradicts = entry
                .greatest_ms
                .is_some_and(|most| entry.default_ms > Some(most));
            if is_named || says_nothing || contradicts {
                return None;
            }
            ttls.push(entry);
        }
        Some(Self(ttls))
    }

    /// Whether no namespace has a TTL configured.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The effective TTL for a write of this stored key that asks for `ttl_ms`; 0 means no expiry.
    pub fn of(&self, stored_key: &[u8], ttl_ms: u64) -> u64 {
        let (name, _) = split(stored_key);
        let mut ttls = self.0.iter();
        let Some(entry) = ttls.find(|entry| entry.namespace.as_bytes() == name) else {
            return ttl_ms;
        };
        match (ttl_ms, entry.default_ms.or(entry.greatest_ms)) {
            (0, default_ms) => default_ms.unwrap_or(0),
            (ttl_ms, _) => ttl_ms.min(entry.greatest_ms.unwrap_or(u64::MAX)),
        }
    }
}

/// `Some(None)` for empty text; `None` for anything but a duration of at least 1 ms.
fn milliseconds(text: &str) -> Option<Option<u64>> {
    if text.is_empty() {
        return Some(None);
    }
    let nanos = u64::try_from(GoDuration::parse(text).ok()?.as_nanos()).ok()?;
    let ms = nanos / 1_000_000;
    (ms > 0).then_some(Some(ms))
}

/// Borrows the stored name.
impl Borrow<[u8]> for Namespace {
    fn borrow(&self) -> &[u8] {
        self.as_bytes()
    }
}

impl fmt::Debug for Namespace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Namespace({:?})", self.name())
    }
}

/// False if a stored key is certain to be in the default namespace.
#[inline]
pub fn may_be_named(stored: &[u8]) -> bool {
    stored.first() == Some(&MARKER)
}

/// Splits a stored key into its namespace name (empty for the default) and the client's key.
#[inline]
pub fn split(stored: &[u8]) -> (&[u8], &[u8]) {
    match stored {
        [MARKER, length, rest @ ..] if !is_unescaped(stored) => {
            // If the name does not fit, a release without namespaces stored this key.
            let parts = rest.split_at_checked(usize::from(*length));
            parts.unwrap_or((&[], stored))
        }
        _ => (&[], stored),
    }
}

/// The number of the Redis database that a stored key is in, and the client's key.
pub fn in_database(stored: &[u8]) -> Option<(u8, &[u8])> {
    let (name, key) = split(stored);
    let number = match *name {
        [] => 0,
        [digit @ b'1'..=b'9'] => digit - b'0',
        [b'1', digit @ b'0'..=b'9'] => 10 + (digit - b'0'),
        _ => return None,
    };
    (u32::from(number) < DATABASES).then_some((number, key))
}

/// Whether this is a key of the default namespace that begins with `FF` and is stored as it is.
#[inline]
fn is_unescaped(key: &[u8]) -> bool {
    key.len() > KEY_BYTES_MAX - 2 && key[0] == MARKER && !spells_namespace(key)
}

/// Whether a long key that begins with `FF` is also the stored form of a shorter one.
#[cold]
fn spells_namespace(key: &[u8]) -> bool {
    match &key[2..][..usize::from(key[1])] {
        [] => key[2] == MARKER,
        name => Namespace::of_stored(name).is_some(),
    }
}

/// A stored key as marks see it. An unescaped key may begin like the name of any mark, but only
/// those of the whole default namespace apply to it.
#[inline]
pub fn for_marks(stored: &[u8]) -> &[u8] {
    match is_unescaped(stored) {
        true => &[MARKER, 0],
        false => stored,
    }
}

/// The length of a commit record's name.
pub const RECORD_NAME_BYTES: usize = 4;

/// Whether a stored key is that of a commit record.
#[inline]
pub fn is_record(stored: &[u8]) -> bool {
    may_be_named(stored)
        && (Namespace::RECORDS.key(stored)).is_some_and(|it| it.len() == RECORD_NAME_BYTES)
}

/// Whether it is that of a commit record, or of a [verdict](crate::commands::staged). The store keeps both.
#[inline]
pub fn is_of_transaction(stored: &[u8]) -> bool {
    may_be_named(stored) && Namespace::RECORDS.key(stored).is_some()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn namespace(name: &str) -> Namespace {
        Namespace::parse(name.as_bytes()).unwrap()
    }

    #[test]
    fn text_in_the_default_namespace_is_stored_as_it_is() {
        let stored = Namespace::DEFAULT.stored("schlüssel".as_bytes());
        assert!(matches!(stored, Cow::Borrowed(key) if key == "schlüssel".as_bytes()));
        assert_eq!(*namespace("a").stored(b"key"), *b"\xFF\x01akey");
    }

    #[test]
    fn database_0_is_the_default_namespace_and_others_are_named_by_their_numbers() {
        assert_eq!(Namespace::of_database(0), Namespace::DEFAULT);
        assert_eq!(namespace("0"), Namespace::DEFAULT);
        assert_eq!(Namespace::DEFAULT.name(), "0");
        assert_eq!(Namespace::of_database(u32::MAX), namespace("4294967295"));
        assert_eq!(Namespace::of_database(3).name(), "3");
    }

    #[test]
    fn names_are_short_and_safe_in_a_path() {
        for name in [
            "",
            ".",
            "..",
            "-a",
            "a/b",
            "a b",
            "ä",
            "a\0",
            &"a".repeat(64),
        ] {
            assert_eq!(Namespace::parse(name.as_bytes()), None, "{name:?}");
        }
        for name in ["a", "Sessions_2.eu-west", &"a".repeat(63)] {
            assert_eq!(namespace(name).name(), name);
        }
    }

    #[test]
    fn an_item_lives_as_long_as_its_namespace_allows() {
        const HOUR_MS: u64 = 3_600_000;
        let ttls = NamespaceTtls::parse("shop=1h/24h, 0=/2h, logs=10m").unwrap();
        let ttl = |name: &str, ttl_ms| ttls.of(&namespace(name).stored(b"k"), ttl_ms);
        assert_eq!(
            [0, 5, 30 * HOUR_MS].map(|ms| ttl("shop", ms)),
            [HOUR_MS, 5, 24 * HOUR_MS]
        );
        assert_eq!(
            [0, 5, 30 * HOUR_MS].map(|ms| ttl("0", ms)),
            [2 * HOUR_MS, 5, 2 * HOUR_MS]
        );
        assert_eq!(
            [0, 30 * HOUR_MS].map(|ms| ttl("logs", ms)),
            [HOUR_MS / 6, 30 * HOUR_MS]
        );
        assert_eq!([0, 5].map(|ms| ttl("other", ms)), [0, 5]);
        assert_eq!(NamespaceTtls::parse(""), Some(NamespaceTtls::default()));
        for wrong in [
            "shop",
            "shop=",
            "shop=/",
            "shop=x",
            "shop=0s",
            "shop=2h/1h",
            "a b=1h",
            "a=1h,a=2h",
        ] {
            assert_eq!(NamespaceTtls::parse(wrong), None, "{wrong}");
        }
    }

    /// Arbitrary keys, including ones that look like stored forms.
    fn key() -> impl Strategy<Value = Vec<u8>> {
        let byte = prop_oneof![Just(0xFF), 0_u8..4, Just(b'a'), any::<u8>()];
        prop::collection::vec(byte, 0..8)
    }

    fn any_namespace() -> impl Strategy<Value = Namespace> {
        "[a0][a0.]{0,3}".prop_map(|name| namespace(&name))
    }

    proptest! {
        #[test]
        fn a_stored_key_tells_its_namespace_and_its_key(namespace in any_namespace(), key in key()) {
            let stored = namespace.stored(&key);
            prop_assert_eq!(split(&stored), (namespace.as_bytes(), &key[..]));
            prop_assert_eq!(stored.len(), namespace.stored_bytes(&key));
        }

        #[test]
        fn a_long_stored_key_tells_them_too(
            namespace in any_namespace(),
            mut key in key(),
            length in KEY_BYTES_MAX - 8..=KEY_BYTES_MAX,
        ) {
            key.resize(length, b'a');
            let stored = namespace.stored(&key);
            prop_assert_eq!(split(&stored), (namespace.as_bytes(), &key[..]));
            prop_assert_eq!(stored.len(), namespace.stored_bytes(&key));
        }

        #[test]
        fn any_bytes_can_be_taken_apart(stored in key()) {
            let (name, key) = split(&stored);
            prop_assert!(name.len() + key.len() <= stored.len());
        }

        #[test]
        fn namespaces_are_in_the_order_of_their_names(a in any_namespace(), b in any_namespace()) {
            prop_assert_eq!(a.cmp(&b), a.as_bytes().cmp(b.as_bytes()));
        }
    }
}
