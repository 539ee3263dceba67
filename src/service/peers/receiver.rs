//! Which node a request is for. Pure.
//!
//! An address may lead to a node of another cluster by now, even to one with the same ID. One membership
//! message would merge the two clusters. So a request has hashes of what its sender expects, and any
//! other node answers 404.
//!
//! | the address is that of | the receiver must have |
//! |---|---|
//! | a member, or a listed node that is no seed | its ID and its advertised address |
//! | a seed with an ID | that ID, or the same seed in its own list |
//! | such a seed in the sender's own domain | also that advertised address, if it advertises a name in a domain |
//! | such a seed of a sender that has a cluster | also that advertised address, if it has seeds of its own |
//! | a seed without an ID | any ID |
//! | another process with the sender's ID | that ID and that advertised address |
//!
//! A sender that [trusts aliases](trusts_aliases) asks for a seed's advertised address only within its StatefulSet.

use std::net::SocketAddr;

use super::RECEIVER;
use crate::clock::NodeHash;
use crate::cluster::membership::{Membership, Seed, State};
use crate::settings::Settings;

/// The parameter with the receiver's advertised address.
pub const NAME: &str = "name=";
/// The parameter with the entry of the sender's seeds that has led to the receiver.
pub const SEED: &str = "seed=";
/// The parameter with that seed's address, if the sender has a cluster already.
pub const SOUGHT: &str = "sought=";

/// The query of a request for the node with this ID and this advertised address.
pub fn query_for(id: &str, address: &str) -> String {
    format!(
        "{RECEIVER}{}&{NAME}{}",
        NodeHash::of(id),
        NodeHash::of(address)
    )
}

/// The value of [`SEED`].
pub fn seed_hash(seed: &Seed) -> String {
    let id = seed.id.as_deref().unwrap_or_default();
    NodeHash::of(&format!("{id}@{}", seed.address)).to_string()
}

/// The query of a membership message to `address`. `has_refused` tells at which addresses another node has answered.
pub fn membership_query(
    membership: &Membership,
    settings: &Settings,
    address: &str,
    has_refused: impl Fn(&str) -> bool,
) -> String {
    let (me, seeds) = (membership.me(), &settings.seeds);
    let seed = seeds.iter().find(|seed| *seed.address == *address);
    // Several members have one address if a node has come back under another ID.
    let member = membership
        .members()
        .filter(|it| *it.identity.peer_address == *address)
        .filter(|it| it.state != State::Left || seed.is_none())
        .max_by_key(|it| (it.state == State::Alive, it.identity.process));
    let has_any_id = seed.is_some_and(|seed| seed.id.is_none());
    match (member, seed) {
        (Some(_), _) if has_any_id => format!("{NAME}{}", NodeHash::of(address)),
        (Some(member), _) => query_for(&member.identity.id, address),
        (None, Some(seed)) => {
            let trusts_aliases = trusts_aliases(membership, settings, has_refused);
            let query = seed_query(seed, &me.peer_address, trusts_aliases);
            match membership.joined() && !trusts_aliases && !has_any_id {
                true => format!("{query}&{SOUGHT}{}", NodeHash::of(address)),
                false => query,
            }
        }
        (None, None) => {
            let listed = membership
                .listed_nodes()
                .iter()
                .find(|it| *it.address == *address);
            query_for(listed.map_or(&me.id, |it| &it.id), address)
        }
    }
}

/// Whether seeds may advertise other names. One such seed may be a stranger at a reused address. If a starting node
/// finds several, and they are most of its seeds, its cluster is being renamed or its list has aliases.
fn trusts_aliases(
    membership: &Membership,
    settings: &Settings,
    has_refused: impl Fn(&str) -> bool,
) -> bool {
    let seeds = &settings.seeds;
    let is_other = |seed: &&Seed| seed.id.as_ref() != Some(&membership.me().id);
    let refusals = seeds
        .iter()
        .filter(is_other)
        .filter(|it| has_refused(&it.address))
        .count();
    settings.seed_aliases || !membership.joined() && refusals > (seeds.len() / 2).max(1)
}

fn seed_query(seed: &Seed, own_address: &str, trusts_aliases: bool) -> String {
    let Some(id) = &seed.id else {
        return String::new();
    };
    let is_advertised = domain(own_address).is_some_and(|own| {
        Some(own) == domain(&seed.address) && (!trusts_aliases || is_of_pods(own))
    });
    let expected = match is_advertised {
        true => query_for(id, &seed.address),
        false => format!("{RECEIVER}{}", NodeHash::of(id)),
    };
    format!("{expected}&{SEED}{}", seed_hash(seed))
}

/// What follows the first label of a host name, with the port.
pub fn domain(address: &str) -> Option<&str> {
    let (_, domain) = address.split_once('.')?;
    address.parse::<SocketAddr>().is_err().then_some(domain)
}

/// Whether a domain is `service.namespace.svc…`. Releases in several namespaces have the same IDs, and take
/// each other's IP addresses.
fn is_of_pods(domain: &str) -> bool {
    domain.split(['.', ':']).nth(2) == Some("svc")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_seed_in_the_own_domain_must_advertise_its_address() {
        for (own, seed, must) in [
            (
                "hyc-5.hyc.shop.svc:7946",
                "hyc-0.hyc.shop.svc:7946",
                [true; 2],
            ),
            ("hyc-5.hyc.shop.svc:7946", "hyc-0.hyc:7946", [false; 2]),
            ("10.0.0.1:7946", "11.0.0.1:7946", [false; 2]),
            (
                "hyc-5.hyc.shop.svc.k8s:1",
                "hyc-0.hyc.shop.svc.k8s:1",
                [true; 2],
            ),
            (
                "hyc-5.cache.test:7946",
                "hyc-0.cache.test:7946",
                [true, false],
            ),
            ("b:7946", "a:7946", [false; 2]),
        ] {
            let (id, address) = (Some("hyc-0".into()), seed.into());
            let entry = Seed { id, address };
            let has_name = |trusts_aliases| seed_query(&entry, own, trusts_aliases).contains(NAME);
            assert_eq!([false, true].map(has_name), must, "{seed}");
        }
    }
}
