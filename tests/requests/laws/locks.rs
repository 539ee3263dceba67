//! The waits across keys of docs/reference/connections.md: whoever finds a lock released also finds the writes that its
//! holder has pipelined before the release.

use super::{Law, SLOW_LUA, Scene, Weather};
use crate::client::{Client, Pace};
use crate::dice::Dice;
use crate::wire::{Reply, Request, has_error};
use crate::world::{Checked, World};

const COUNT: &str = "return redis.call('incr',KEYS[1])";
const RELEASE: &str = "return redis.call('del',KEYS[1])";

struct Locks {
    writes: usize,
}

pub fn scene(dice: &mut Dice, name: &str, pods: &[usize]) -> Scene {
    let (lock, data) = (&*format!("{name}lock"), &*format!("{name}data"));
    let script = |text: &str, key: &str| Request::redis(&["EVAL", text, "1", key]);
    let (count, release) = (
        Request::redis(&["INCR", data]),
        Request::redis(&["DELIFEQ", lock, "held"]),
    );
    let kinds = [
        script(COUNT, data),
        script(&format!("{SLOW_LUA}{COUNT}"), data),
        Request::transaction([count.clone(), Request::redis(&["EXPIRE", data, "9000"])]),
        count,
    ];
    let release = match dice.one_in(2) {
        true => Request::redis(&[dice.pick(&["DEL", "GETDEL", "UNLINK"]), lock]),
        false => dice.pick(&[
            script(RELEASE, lock),
            script(RELEASE, lock),
            Request::transaction([release.clone()]),
            release,
        ]),
    };
    let mut writes = dice.some(16, &kinds);
    let law = Locks {
        writes: writes.len(),
    };
    // The release may then join a queue of its own key.
    let renewals = [
        script("return redis.call('get',KEYS[1])", lock),
        Request::redis(&["GET", lock]),
    ];
    writes.extend(dice.some(4, &renewals).into_iter().skip(1));
    dice.shuffle(&mut writes);
    // WAIT holds up all later commands, so the data exists only once the lock was taken.
    let first = [
        &["SET", lock, "held"][..],
        &["WAIT", "0", "1"],
        &["SET", data, "0"],
    ]
    .map(Request::redis);
    let holder = Client::new(
        dice.pick(pods),
        [&first[..], &writes, &[release]].concat(),
        Pace::any(dice),
    );
    let looks = [data, lock]
        .into_iter()
        .cycle()
        .take(25)
        .map(|key| Request::redis(&["GET", key]));
    let pace = Pace {
        gap: 2 * crate::kernel::MILLISECOND,
        ..Pace::ONE_BY_ONE
    };
    (
        vec![holder, Client::new(dice.pick(pods), looks.collect(), pace)],
        Box::new(law),
    )
}

impl Law for Locks {
    fn check(&self, clients: &[Client], weather: Weather, _: &mut World) -> Checked {
        let (holder, watcher) = (&clients[0], &clients[1]);
        if let Some(at) = holder
            .replies
            .iter()
            .position(has_error)
            .filter(|_| !weather.is_fault())
        {
            return Err(format!(
                "a request failed without a fault{}",
                holder.history(at)
            ));
        }
        let is_early = |seen: &[Reply]| {
            seen[0] != Reply::Null
                && seen[1] == Reply::Null
                && seen[2].number() != Some(self.writes as i64)
        };
        match watcher
            .replies
            .windows(3)
            .step_by(2)
            .position(is_early)
            .filter(|_| weather == Weather::Calm)
        {
            Some(at) => Err(format!(
                "a lock was released before its writes{}{}",
                watcher.history(2 * at + 2),
                holder.history(holder.requests.len())
            )),
            None => Ok(()),
        }
    }
}
