//! Finds out which members of a Redis cluster have the keys of each slot.
//!
//! CLUSTER SLOTS lags behind, does not show migrations, and is refused to a user who may only read.
//! So it is a first guess. Each primary then confirms its slots: by CLUSTER NODES, or by how it
//! answers a read of a key in the slot.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;

use redis::Value;

use super::connection::Address;
use super::members::Members;
use super::{command, text};
use crate::cli::failure::Failure;
use crate::slot::{SLOT_COUNT, slot_of};

/// How many redirections are followed from the first guess to the owner of a slot.
const HOPS_MAX: usize = 8;

/// Where the keys of a slot are.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Holders {
    pub owner: Address,
    /// While the slot migrates, this member has some of its keys.
    pub importer: Option<Address>,
}

impl Holders {
    /// The member that has the keys in the end.
    pub fn last(&self) -> &Address {
        self.importer.as_ref().unwrap_or(&self.owner)
    }
}

/// Slots that no member serves are left out.
pub type Layout = BTreeMap<u16, Holders>;

/// For each slot, a number whose digits hash to it.
static TAGS: LazyLock<BTreeMap<u16, u32>> = LazyLock::new(|| {
    let (mut tags, mut number) = (BTreeMap::new(), 0_u32);
    while tags.len() < SLOT_COUNT.into() {
        tags.insert(slot_of(number.to_string().as_bytes()), number);
        number += 1;
    }
    tags
});

/// Finds the holders of these slots. Keys that are read for it begin with `prefix`, in case the user
/// may read no others.
pub fn find(
    members: &mut Members,
    slots: &BTreeSet<u16>,
    prefix: &[u8],
) -> Result<Layout, Failure> {
    let mut guesses = guess(members, slots)?;
    let mut layout = Layout::new();
    // A brace would replace the hash tag.
    let prefix = prefix.split(|&byte| byte == b'{').next();
    let prefix = prefix.unwrap_or_default();
    for _ in 0..HOPS_MAX {
        for (owner, slots) in std::mem::take(&mut guesses) {
            let (session, dialer) = members.get(&owner)?;
            let nodes = session.ask(dialer, command("CLUSTER NODES"))?;
            let settled = settled_slots(text(&nodes).unwrap_or_default());
            let (sure, unsure): (Vec<u16>, Vec<u16>) =
                slots.into_iter().partition(|slot| settled.contains(slot));
            let holders = |importer| Holders {
                owner: owner.clone(),
                importer,
            };
            layout.extend(sure.into_iter().map(|slot| (slot, holders(None))));
            // No such key exists, so the owner of a migrating slot points to the importer.
            let probe = |slot: &u16| {
                let name = format!("hypercache-copy-probe{{{}}}", TAGS[slot]);
                let mut probe = command("TYPE");
                probe.arg([prefix, name.as_bytes()].concat());
                probe
            };
            let replies = session.exchange(dialer, &Vec::from_iter(unsure.iter().map(probe)))?;
            for (slot, reply) in unsure.into_iter().zip(replies) {
                let Value::ServerError(error) = &reply else {
                    layout.insert(slot, holders(None));
                    continue;
                };
                match (error.code(), owner.redirected(error)) {
                    ("MOVED", Some(other)) => guesses.entry(other).or_default().push(slot),
                    ("ASK", Some(other)) => drop(layout.insert(slot, holders(Some(other)))),
                    ("CLUSTERDOWN", _) => {}
                    ("NOPERM", _) => {
                        return Err(Failure::Denied(format!(
                            "Redis at {owner} does not tell this user where the keys of slot {slot} are; \
                             allow +cluster|slots, +cluster|nodes and +type"
                        )));
                    }
                    _ => return Err(owner.unexpected(&reply)),
                }
            }
        }
    }
    Ok(layout)
}

/// The slots of each primary, as the server of the URL knows them. It is asked for the others itself.
fn guess(
    members: &mut Members,
    slots: &BTreeSet<u16>,
) -> Result<BTreeMap<Address, Vec<u16>>, Failure> {
    let seed = members.dialer.seed.clone();
    let (session, dialer) = members.get(&seed)?;
    let ranges = session.ask(dialer, command("CLUSTER SLOTS"))?;
    let (mut guesses, mut unknown) = (BTreeMap::<_, Vec<_>>::new(), slots.clone());
    let ranges = ranges.as_sequence().unwrap_or_default();
    for range in ranges.iter().filter_map(Value::as_sequence) {
        let [
            Value::Int(first),
            Value::Int(last),
            Value::Array(primary),
            ..,
        ] = range
        else {
            continue;
        };
        let [host, Value::Int(port), more @ ..] = &primary[..] else {
            continue;
        };
        let owner = seed.announced(text(host).unwrap_or_default(), *port as u16);
        let details = more.get(1).and_then(Value::as_sequence);
        for pair in details.unwrap_or_default().as_chunks::<2>().0 {
            if let (Some("hostname"), Some(name)) = (text(&pair[0]), text(&pair[1])) {
                members.dialer.host_names.insert(owner.clone(), name.into());
            }
        }
        let range = (*first as u16..=*last as u16).filter(|slot| unknown.remove(slot));
        guesses.entry(owner).or_default().extend(range);
    }
    guesses.entry(seed).or_default().extend(unknown);
    guesses.retain(|_, slots| !slots.is_empty());
    Ok(guesses)
}

/// The slots that the sender of a CLUSTER NODES owns and is not giving away.
fn settled_slots(nodes: &str) -> BTreeSet<u16> {
    /// The id, address, flags, primary, two times, epoch and link state come first.
    const FIELDS_BEFORE_SLOTS: usize = 8;
    let is_own = |line: &&str| {
        let flags = line.split(' ').nth(2).unwrap_or_default();
        flags.split(',').any(|flag| flag == "myself")
    };
    let own = nodes.lines().find(is_own).unwrap_or_default();
    let mut slots = BTreeSet::new();
    for field in own.split(' ').skip(FIELDS_BEFORE_SLOTS) {
        let (first, last) = field.split_once('-').unwrap_or((field, field));
        if let (Ok(first), Ok(last)) = (first.parse::<u16>(), last.parse()) {
            slots.extend(first..=last);
        } else if let Ok(migrating) = first.trim_start_matches('[').parse() {
            // Migrations, such as `[93->-id]`, follow the ranges.
            slots.remove(&migrating);
        }
    }
    slots
}
