//! Which peers get the token itself: only nodes of 0.11.0, which know no [proof](super::token). Pure.
//!
//! Members say which release they run. Only a starting node has to ask its seeds, and anybody at a seed's address
//! can refuse a proof as 0.11.0 does. So that counts only if most seeds do.

use std::io;

use crate::cluster::membership::{Membership, Seed, State, TOKEN_PROOFS};

/// Status 401 with the challenge of 0.11.0.
#[derive(Debug, thiserror::Error)]
#[error("a node of 0.11.0 has refused the token or its proof")]
pub struct WantsBearer;

impl WantsBearer {
    pub(super) const CHALLENGE: &[u8] = b"Bearer realm=\"hypercache\"";

    pub fn is(error: &io::Error) -> bool {
        error.get_ref().is_some_and(|inner| inner.is::<Self>())
    }
}

/// Whether a member with this protocol gets the token.
pub fn is_for_protocol(protocol: u8) -> bool {
    protocol < TOKEN_PROOFS
}

/// Whether a membership message to `address` has the token. `wants_bearer` tells which addresses have refused
/// with [`WantsBearer`].
pub fn is_for_address(
    membership: &Membership,
    seeds: &[Seed],
    address: &str,
    wants_bearer: impl Fn(&str) -> bool,
) -> bool {
    let me = membership.me();
    let member = membership
        .members()
        .filter(|it| *it.identity.peer_address == *address)
        .max_by_key(|it| it.identity.process);
    if member.is_some_and(|it| it.state != State::Left && is_for_protocol(it.standing.protocol)) {
        return true;
    }
    let is_other = |it: &&Seed| it.id.as_ref() != Some(&me.id) && it.address != me.peer_address;
    let others = seeds.iter().filter(is_other);
    let refusals = others.clone().filter(|it| wants_bearer(&it.address));
    !membership.joined() && wants_bearer(address) && 2 * refusals.count() > others.count()
}
