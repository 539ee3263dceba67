//! What each namespace holds and does in a shard.
//!
//! Clients choose namespaces freely, so only [`ACCOUNTS_MAX`] of them get an account. The rest share
//! one. An item does not record its account, so a namespace must keep its account, or its lack of
//! one, while it has items: no account is opened while the shared one has any. Redis scripts always
//! have their own.

use hashbrown::HashTable;

use super::class::Class;
use super::groups::GroupId;
use super::item::Item;
use crate::clock::UnixMs;
use crate::hash::{CoreCount, KeyHash, PARTITION_COUNT, checksum};
use crate::namespace::{self, Namespace};

/// How many namespaces are counted apart, besides the default one.
pub const ACCOUNTS_MAX: usize = 128;

/// What one namespace holds and has done.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NamespaceUsage {
    /// `None` for the namespaces beyond [`ACCOUNTS_MAX`] together.
    pub namespace: Option<Namespace>,
    /// Values, including expired ones not yet reaped.
    pub items: u64,
    /// Those with a TTL.
    pub expiring: u64,
    /// The sum of their expiry times.
    expiries_ms: u128,
    /// The memory of the values with their keys and headers.
    pub bytes: u64,
    /// The limit on the memory of its evictable values.
    pub quota_bytes: Option<u64>,
    /// Reads that found a value.
    pub hits: u64,
    /// Reads that found none.
    pub misses: u64,
    /// Values evicted for any reason.
    pub evictions: u64,
    /// Those evicted because the namespace was at its quota.
    pub quota_evictions: u64,
    /// See [`KeyCounts::evicted`](super::KeyCounts::evicted).
    pub evicted_keys: u64,
}

impl NamespaceUsage {
    /// An empty account.
    pub fn of(namespace: Option<Namespace>) -> Self {
        Self {
            namespace,
            ..Self::default()
        }
    }

    /// Adds the figures of another shard or namespace.
    pub fn add(&mut self, other: &Self) {
        self.items += other.items;
        self.expiring += other.expiring;
        self.expiries_ms += other.expiries_ms;
        self.bytes += other.bytes;
        self.hits += other.hits;
        self.misses += other.misses;
        self.evictions += other.evictions;
        self.quota_evictions += other.quota_evictions;
        self.evicted_keys += other.evicted_keys;
        if let Some(quota) = other.quota_bytes {
            *self.quota_bytes.get_or_insert(0) += quota;
        }
    }

    /// The average time left to the values that have a TTL.
    pub fn average_ttl_ms(&self, now: UnixMs) -> Option<u64> {
        let expiry = self.expiries_ms.checked_div(self.expiring.into())?;
        Some((expiry as u64).saturating_sub(now.0))
    }

    #[inline]
    pub(super) fn add_item(&mut self, item: Counted) {
        self.items += 1;
        self.bytes += item.charge as u64;
        if let Some(at) = item.expires_at {
            self.expiring += 1;
            self.expiries_ms += u128::from(at.0);
        }
    }

    #[inline]
    pub(super) fn remove_item(&mut self, item: Counted) {
        self.items -= 1;
        self.bytes -= item.charge as u64;
        if let Some(at) = item.expires_at {
            self.expiring -= 1;
            self.expiries_ms -= u128::from(at.0);
        }
    }

    #[inline]
    pub(super) fn move_expiry(&mut self, from: UnixMs, to: UnixMs) {
        self.expiries_ms = self.expiries_ms + u128::from(to.0) - u128::from(from.0);
    }
}

/// What an account counts of a value.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Counted {
    pub(super) charge: usize,
    class: Class,
    expires_at: Option<UnixMs>,
}

impl Counted {
    #[inline(always)]
    pub(super) fn of(item: Item<'_>) -> Self {
        Self {
            charge: item.charge(),
            class: Class::of_block(&item),
            expires_at: item.expires_at(),
        }
    }

    #[inline]
    pub(super) fn is_persistent(self) -> bool {
        self.expires_at.is_none()
    }

    #[inline]
    pub(super) fn class(self) -> Class {
        self.class
    }
}

/// A namespace's figures, and the group that evicts its items.
pub(super) struct Account {
    pub(super) usage: NamespaceUsage,
    pub(super) group: GroupId,
    /// How many values each partition of this core has. Empty until the first value.
    pub(super) lens: Vec<u32>,
}

impl Account {
    fn new(namespace: Option<Namespace>, group: GroupId) -> Self {
        Self {
            usage: NamespaceUsage::of(namespace),
            group,
            lens: Vec::new(),
        }
    }

    /// Counts a value in or out of its partition.
    #[inline(always)]
    pub(super) fn count_in_partition(
        &mut self,
        hash: KeyHash,
        key: &[u8],
        cores: CoreCount,
        by: i32,
    ) {
        let is_own = |it: &Namespace| !namespace::may_be_named(key) || it.key(key).is_some();
        if self.usage.namespace.as_ref().is_some_and(is_own) {
            let place = hash.partition().place(cores);
            if place >= self.lens.len() {
                self.lens = vec![0; PARTITION_COUNT.div_ceil(cores.get())];
            }
            self.lens[place] = self.lens[place].wrapping_add_signed(by);
        }
    }

    #[inline]
    fn name(&self) -> &[u8] {
        let namespace = self.usage.namespace.as_ref();
        namespace.map_or(&[], Namespace::as_bytes)
    }
}

/// The accounts of a shard. See the module's comment.
pub(super) struct Accounts {
    /// Its hits and misses are not counted here, which keeps that off the usual read.
    default: Account,
    /// For namespaces without an account.
    overflow: Account,
    scripts: Account,
    named: Vec<Account>,
    /// Positions in `named`.
    by_name: HashTable<u8>,
    /// The position that was found last.
    recent: usize,
}

impl Accounts {
    /// `shared` is the group of the namespaces without a quota.
    pub(super) fn new(shared: GroupId) -> Self {
        Self {
            default: Account::new(Some(Namespace::DEFAULT), GroupId::DEFAULT),
            overflow: Account::new(None, shared),
            scripts: Account::new(Some(Namespace::SCRIPTS), shared),
            named: Vec::new(),
            by_name: HashTable::new(),
            recent: 0,
        }
    }

    /// Opens an account that is never closed, for a namespace with a quota.
    pub(super) fn open_with_quota(&mut self, namespace: Namespace, group: GroupId, bytes: usize) {
        let mut account = Account::new(Some(namespace), group);
        account.usage.quota_bytes = Some(bytes as u64);
        match namespace {
            Namespace::DEFAULT => self.default = account,
            Namespace::SCRIPTS => self.scripts = account,
            _ => _ = self.push(account),
        }
    }

    pub(super) fn of_scripts(&self) -> &NamespaceUsage {
        &self.scripts.usage
    }

    /// The quota of Redis scripts, if they have one.
    pub(super) fn scripts_quota(&self) -> Option<u64> {
        self.scripts.usage.quota_bytes
    }

    /// The account of a stored key. Opens one if there is room.
    #[inline]
    pub(super) fn of(&mut self, key: &[u8]) -> &mut Account {
        match namespace::may_be_named(key) {
            false => &mut self.default,
            true => self.of_named(key),
        }
    }

    fn of_named(&mut self, key: &[u8]) -> &mut Account {
        let (name, _) = namespace::split(key);
        match self.position(name) {
            Some(at) => {
                self.recent = at;
                &mut self.named[at]
            }
            None if name == self.scripts.name() => &mut self.scripts,
            None => self.open(name),
        }
    }

    #[inline]
    fn position(&self, name: &[u8]) -> Option<usize> {
        let is_named = |at: usize| self.named.get(at).is_some_and(|it| it.name() == name);
        if is_named(self.recent) {
            return Some(self.recent);
        }
        let hash = checksum(name);
        let found = self.by_name.find(hash, |&at| is_named(at.into()));
        found.map(|&at| at.into())
    }

    /// A namespace's [`Account::lens`]; `None` if it may share an account.
    pub(super) fn lens(&self, namespace: Namespace) -> Option<&[u32]> {
        match (namespace, self.position(namespace.as_bytes())) {
            (Namespace::DEFAULT, _) => Some(&self.default.lens),
            (Namespace::SCRIPTS, _) => Some(&self.scripts.lens),
            (_, Some(at)) => Some(&self.named[at].lens),
            (_, None) => (self.overflow.usage.items == 0).then_some(&[]),
        }
    }

    /// The [`Account::lens`] of the namespaces that clients use.
    pub(super) fn lens_of_clients(&self) -> impl Iterator<Item = &[u32]> {
        let named = self.named.iter();
        let named = named.filter(|it| it.usage.namespace != Some(Namespace::RECORDS));
        named.chain([&self.default]).map(|it| &it.lens[..])
    }

    /// The values of the namespaces without an account.
    pub(super) fn overflow_items(&self) -> u64 {
        self.overflow.usage.items
    }

    /// The group of the account that [`Accounts::of`] returns.
    pub(super) fn group_of(&self, key: &[u8]) -> GroupId {
        let (name, _) = namespace::split(key);
        if name.is_empty() {
            return self.default.group;
        }
        match self.position(name) {
            Some(at) => self.named[at].group,
            None if name == self.scripts.name() => self.scripts.group,
            None if Namespace::of_stored(name).is_some() => self.overflow.group,
            None => self.default.group,
        }
    }

    #[cold]
    fn open(&mut self, name: &[u8]) -> &mut Account {
        // A release without namespaces may have stored any bytes there.
        let Some(namespace) = Namespace::of_stored(name) else {
            return &mut self.default;
        };
        if self.overflow.usage.items > 0 || self.named.len() == ACCOUNTS_MAX && !self.close_unused()
        {
            return &mut self.overflow;
        }
        self.push(Account::new(Some(namespace), self.overflow.group))
    }

    fn push(&mut self, account: Account) -> &mut Account {
        let at = self.named.len();
        self.named.push(account);
        self.index(at);
        &mut self.named[at]
    }

    fn index(&mut self, at: usize) {
        let hash = |&at: &u8| checksum(self.named[usize::from(at)].name());
        let at = at as u8;
        self.by_name.insert_unique(hash(&at), at, hash);
    }

    /// Closes the accounts of empty namespaces, and returns whether there was one.
    fn close_unused(&mut self) -> bool {
        let is_unused = |it: &mut Account| it.usage.items == 0 && it.usage.quota_bytes.is_none();
        for closed in self.named.extract_if(.., is_unused) {
            self.overflow.usage.add(&closed.usage);
        }
        let has_room = self.named.len() < ACCOUNTS_MAX;
        if has_room {
            self.by_name.clear();
            (0..self.named.len()).for_each(|at| self.index(at));
        }
        has_room
    }

    /// All accounts in use, given the hits and misses of all namespaces together.
    pub(super) fn all(&self, hits: u64, misses: u64) -> impl Iterator<Item = NamespaceUsage> {
        let overflow = Some(&self.overflow).filter(|it| it.usage != NamespaceUsage::of(None));
        let is_used = |it: &&Account| it.usage.items + it.usage.misses + it.usage.hits > 0;
        let scripts = Some(&self.scripts).filter(is_used);
        let others = self.named.iter().chain(scripts).chain(overflow);
        let others = others.map(|it| it.usage);
        let default = NamespaceUsage {
            hits: hits.saturating_sub(others.clone().map(|it| it.hits).sum()),
            misses: misses.saturating_sub(others.clone().map(|it| it.misses).sum()),
            ..self.default.usage
        };
        [default].into_iter().chain(others)
    }
}
