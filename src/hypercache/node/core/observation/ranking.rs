//! Ranks the clients and the keys by one amount, such as their time, from samples and in bounded memory.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr};

use crate::ClientProtocol;
use crate::hash::KeyHash;
use crate::node::core::connection::ConnectionState;
use crate::store::HotKeys;

/// A client, as far as the samples tell clients apart.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Client {
    pub protocol: &'static str,
    pub ip: Option<IpAddr>,
    pub identity: Option<String>,
    /// What it calls itself, if anything.
    pub name: Box<[u8]>,
}

impl Client {
    /// Appends a connection's client as a key for [`HotKeys`]: its protocol, 16 bytes of address, its identity, a
    /// byte that no text has, and its name. Returns where the name begins.
    fn encode(state: &ConnectionState, key: &mut Vec<u8>) -> Option<usize> {
        let source = state.source.as_ref()?;
        let ip = match source.address().map(|it| it.ip()) {
            Some(IpAddr::V4(ip)) => ip.to_ipv6_mapped(),
            Some(IpAddr::V6(ip)) => ip,
            None => Ipv6Addr::UNSPECIFIED,
        };
        key.push(source.protocol as u8);
        key.extend_from_slice(&ip.octets());
        if let Some(identity) = state.session.caller().identity() {
            key.extend_from_slice(identity.id.as_bytes());
        }
        key.push(u8::MAX);
        let name_at = key.len();
        key.extend_from_slice(source.name().get());
        Some(name_at)
    }

    fn decode(key: &[u8]) -> Option<Self> {
        let (&number, rest) = key.split_first()?;
        let (&ip, rest) = rest.split_first_chunk::<16>()?;
        let (identity, name) = rest.split_at(rest.iter().position(|&byte| byte == u8::MAX)?);
        let mut protocols = ClientProtocol::ALL.into_iter();
        Some(Self {
            protocol: protocols.find(|it| *it as u8 == number)?.name(),
            ip: Some(IpAddr::from(ip).to_canonical()).filter(|ip| !ip.is_unspecified()),
            identity: (!identity.is_empty()).then(|| String::from_utf8_lossy(identity).into()),
            name: name[1..].into(),
        })
    }
}

/// The estimated amounts of one core.
#[derive(Debug)]
pub struct Shares {
    /// Clients without their names, each with all of its amount.
    pub addresses: Vec<(Client, u64)>,
    /// The parts of those amounts that belong to names.
    pub names: Vec<(Client, u64)>,
    pub clients_total: u64,
    pub keys: Vec<KeyShare>,
    pub keys_total: u64,
    /// The amount that one sample stands for.
    pub per_sample: u64,
}

#[derive(Debug)]
pub struct KeyShare {
    /// In stored form.
    pub key: Vec<u8>,
    pub amount: u64,
    pub clients: Vec<(Client, u64)>,
}

pub struct Ranking {
    /// Counted apart from the names, or a client that gives each connection its own name would not show at all.
    addresses: HotKeys,
    names: HotKeys,
    keys: HotKeys,
    /// Each is the hash of a key, and a client.
    key_clients: HotKeys,
    encoded: Vec<u8>,
}

impl Ranking {
    pub fn new() -> Self {
        Self {
            addresses: HotKeys::preallocated(),
            names: HotKeys::preallocated(),
            keys: HotKeys::preallocated(),
            key_clients: HotKeys::preallocated(),
            encoded: Vec::with_capacity(256),
        }
    }

    pub fn add_client(&mut self, state: &ConnectionState, amount: u64) {
        self.encoded.clear();
        if let Some(name_at) = Client::encode(state, &mut self.encoded) {
            add(&mut self.addresses, &self.encoded[..name_at], amount);
            if name_at < self.encoded.len() {
                add(&mut self.names, &self.encoded, amount);
            }
        }
    }

    pub fn add_key(&mut self, state: &ConnectionState, key: &[u8], amount: u64) {
        let hash = KeyHash::of(key);
        self.keys.add(hash, key, amount);
        self.encoded.clear();
        self.encoded.extend_from_slice(&hash.0.to_le_bytes());
        if Client::encode(state, &mut self.encoded).is_some() {
            add(&mut self.key_clients, &self.encoded, amount);
        }
    }

    pub fn age(&mut self) {
        self.addresses.age();
        self.names.age();
        self.keys.age();
        self.key_clients.age();
    }

    pub fn shares(&self, per_sample: u64) -> Shares {
        let clients = |counts| {
            let decoded = |(key, amount): (Vec<u8>, u64)| Some((Client::decode(&key)?, amount));
            certain(counts).filter_map(decoded).collect()
        };
        let mut of_keys = BTreeMap::<u64, Vec<_>>::new();
        for (pair, amount) in certain(&self.key_clients) {
            if let Some((&hash, client)) = pair.split_first_chunk() {
                let clients = of_keys.entry(u64::from_le_bytes(hash)).or_default();
                clients.extend(Client::decode(client).map(|it| (it, amount)));
            }
        }
        let keys = certain(&self.keys).map(|(key, amount)| KeyShare {
            clients: of_keys.remove(&KeyHash::of(&key).0).unwrap_or_default(),
            key,
            amount,
        });
        Shares {
            addresses: clients(&self.addresses),
            names: clients(&self.names),
            clients_total: self.addresses.looked_at(),
            keys: keys.collect(),
            keys_total: self.keys.looked_at(),
            per_sample,
        }
    }
}

fn add(counts: &mut HotKeys, key: &[u8], amount: u64) {
    counts.add(KeyHash::of(key), key, amount);
}

/// A count includes what its counter had before; only the rest is certain.
fn certain(counts: &HotKeys) -> impl Iterator<Item = (Vec<u8>, u64)> {
    let hottest = counts.hottest().into_iter();
    hottest.map(|hot| (hot.key, hot.count - hot.error))
}
