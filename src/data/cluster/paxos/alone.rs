//! Changes of keys whose only owner is this node.

use super::keys::{Keys, RunResult};
use super::making::{content, make_here};
use super::protection::{Replaced, may_be_kept, protect};
use crate::clock::UnixMs;
use crate::cluster::env::Env;
use crate::cluster::pubsub::Messages;
use crate::cluster::replica::disputes::is_claim;
use crate::cluster::replica::holds::Holds;
use crate::commands::{Action, Command, Outcome, Transact};
use crate::store::ValueView;

/// Changes a key whose only owner is this node.
pub fn change_alone(
    env: &mut Env,
    command: &Command<'_>,
    now: UnixMs,
) -> Outcome<ValueView<'static>> {
    let Command { hash, key, .. } = *command;
    let Action::Change(condition, change) = &command.action else {
        return Outcome::Missing;
    };

    let mut made = match make_here(env, command, *condition, change, now) {
        Ok(made) => made,
        Err(unchanged) => {
            env.local.shard_mut().touch(hash);
            return unchanged;
        }
    };
    if may_be_kept(env, key, &made, now) {
        let shard = env.local.shard();
        let replaced = match shard.entry(hash, key) {
            Some(item) if is_claim(item, now) => Replaced::Kept(item.resident()),
            _ if shard.peek(hash, key, now).is_some() => Replaced::Evictable,
            _ => Replaced::Nothing,
        };
        let full = shard.inventory().full_tiers(key);
        if protect(env, key, &mut made, replaced, full, now).is_err() {
            return Outcome::NoRoomForLock;
        }
    }
    let (mut events, replaced) = (Messages::default(), || env.local.resident(hash, key));
    env.events.stage(&mut events, (key, replaced), &made, now);
    let version = env.local.stamp_conditional(now);
    let content = content(env, key, &made, now);
    let write = env.local.own_write(hash, key, version, content);
    match env.local.apply(write, now) {
        Ok(_) => {
            env.events.commit(&events);
            change.outcome(version, made.number)
        }
        Err(too_large) => Outcome::TooLarge(too_large),
    }
}

/// Runs a transaction on a node that has no peers. It needs no record: nothing comes between its writes. `None` if one of
/// its keys is held, or on another core.
pub fn transact_alone(
    env: &mut Env,
    holds: &Holds,
    transaction: &dyn Transact,
    now: UnixMs,
) -> Option<Outcome<ValueView<'static>>> {
    let (mut keys, version) = (Keys::default(), env.local.stamp_conditional(now));
    keys.add_all(transaction);
    let works_on_parts = transaction.works_on_parts();
    loop {
        for key in keys.iter_mut() {
            let hash = key.register.hash();
            (env.is_here(hash.partition()) && !holds.contains(hash)).then_some(())?;
            key.look_here(env, works_on_parts, now);
        }
        match keys.run(env, (transaction, None), version, &mut 0, now) {
            RunResult::Decided | RunResult::Declined => break,
            RunResult::Guessed | RunResult::Widened => drop(keys.add_all(transaction)),
            RunResult::Failed(outcome) => return Some(outcome),
        }
    }
    for key in keys.iter_mut() {
        let Some(made) = key.take_write() else {
            continue;
        };
        let (hash, name) = (key.register.hash(), &key.name);
        // A stamp for each, because making room for one may raise the floor to its version.
        let version = env.local.stamp_conditional(now);
        let write = env
            .local
            .own_write(hash, name, version, content(env, name, &made, now));
        // It was admitted. A patch whose base has just been evicted leaves a miss.
        let _ = env.local.apply(write, now);
    }
    env.events.commit(&keys.take_events());
    Some(Outcome::Stored(version))
}
