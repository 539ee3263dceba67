//! Where members serve plain Redis clients, so that each can name the others as Sentinels.
//!
//! A node tells its own address in each message, once it has joined. Nobody relays it.

use super::Membership;
use super::member::{Member, RedisAddress};

impl Membership {
    pub fn set_redis_address(&mut self, address: Option<RedisAddress>) {
        self.redis_address = address;
    }

    pub fn redis_address(&self, member: &Member) -> Option<RedisAddress> {
        match self.members.others.get(&member.identity.id) {
            Some(peer) => peer.said.redis_address.clone(),
            None => self.redis_address.clone().filter(|_| self.joined()),
        }
    }
}
