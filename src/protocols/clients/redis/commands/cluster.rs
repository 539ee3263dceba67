//! CLUSTER: the slot map in the three forms that clients ask for.

use std::ops::RangeInclusive;

use crate::clients::redis::cluster::SlotMap;
use crate::clients::redis::cluster::map::Shard;
use crate::clients::redis::execution::{Call, Called};
use crate::clients::redis::reply::{
    Error, Resp, push_array, push_bulk, push_integer, push_map, push_pair,
};
use crate::slot::{SLOT_COUNT, slot_of};

/// CLUSTER
pub fn cluster(call: Call<'_, '_>) -> Called {
    // Some clients try this command first. They go on without cluster mode if they read these words.
    let Some(routing) = &call.session.routing else {
        return Err(Error::new(
            "unknown command 'cluster': cluster support disabled on this port, which serves all keys; \
             see HYPERCACHE_REDIS_CLUSTER_ADDR, or GET /cluster/members on the management port",
        ));
    };
    let (args, resp, view) = (call.args, call.session.resp, call.context.view);
    let responses = &mut call.pipeline.responses;
    let name = args.get(1).to_ascii_uppercase();
    // A node that has not joined would name itself for every slot.
    if !view.joined() && matches!(&*name, b"SLOTS" | b"SHARDS" | b"NODES") {
        return Err(Error::joining());
    }
    let out = &mut responses.bytes;
    routing.with_map(|map, own| {
        match (&*name, args.len()) {
            (b"SLOTS", 2) => push_slots(out, map),
            (b"SHARDS", 2) => push_shards(out, map, resp),
            (b"NODES", 2) => push_bulk(out, nodes(map, own, view.epoch()).as_bytes()),
            (b"INFO", 2) => push_bulk(
                out,
                info(map, view.joined() && !view.majority_lost(), view.epoch()).as_bytes(),
            ),
            (b"MYID" | b"MYSHARDID", 2) => push_bulk(out, own.map_or("", |it| &it.id).as_bytes()),
            (b"KEYSLOT", 3) => push_integer(out, slot_of(args.get(2)).into()),
            _ => {
                return Err(Error::new(
                    "CLUSTER supports SLOTS, SHARDS, NODES, INFO, MYID, MYSHARDID and KEYSLOT key; \
                     nodes assign slots on their own",
                ));
            }
        }
        Ok(None)
    })
}

/// It has no replicas: the slots of one shard have different ones.
fn push_slots(out: &mut Vec<u8>, map: &SlotMap) {
    let ranges = map.ranges();
    push_array(out, ranges.len());
    for (slots, shard) in ranges {
        let shard = &map.shards[shard];
        push_array(out, 3);
        push_range(out, &slots);
        push_array(out, 3);
        push_bulk(out, shard.host.as_bytes());
        push_integer(out, shard.port.into());
        push_bulk(out, shard.id.as_bytes());
    }
}

fn push_range(out: &mut Vec<u8>, slots: &RangeInclusive<u16>) {
    push_integer(out, (*slots.start()).into());
    push_integer(out, (*slots.end()).into());
}

/// Each shard with its ranges, of which it may have none.
fn by_shard(map: &SlotMap) -> Vec<(&Shard, Vec<RangeInclusive<u16>>)> {
    let mut shards = Vec::from_iter(map.shards.iter().map(|shard| (shard, Vec::new())));
    for (slots, shard) in map.ranges() {
        shards[shard].1.push(slots);
    }
    shards
}

fn push_shards(out: &mut Vec<u8>, map: &SlotMap, resp: Resp) {
    let mut shards = by_shard(map);
    shards.retain(|(_, ranges)| !ranges.is_empty());
    push_array(out, shards.len());
    for (shard, ranges) in shards {
        push_map(out, 2, resp);
        push_bulk(out, b"slots");
        push_array(out, 2 * ranges.len());
        ranges.iter().for_each(|slots| push_range(out, slots));
        push_bulk(out, b"nodes");
        push_array(out, 1);
        push_map(out, 7, resp);
        push_pair(out, "id", &shard.id);
        push_bulk(out, b"port");
        push_integer(out, shard.port.into());
        push_pair(out, "ip", &shard.host);
        push_pair(out, "endpoint", &shard.host);
        push_pair(out, "role", "master");
        push_bulk(out, b"replication-offset");
        push_integer(out, 0);
        push_pair(out, "health", "online");
    }
}

/// A shard without slots appears as a replica, like a primary of Redis after a failover. Clients then
/// follow a redirect to it when it is back, and do not wait for it in commands to all primaries.
fn nodes(map: &SlotMap, own: Option<&Shard>, epoch: u64) -> String {
    let shards = by_shard(map);
    let primary = shards.iter().find(|(_, ranges)| !ranges.is_empty());
    let primary = primary.map_or("-", |(shard, _)| &shard.id);
    let line = |(shard, ranges): &(&Shard, Vec<RangeInclusive<u16>>)| {
        let Shard { id, host, port, .. } = shard;
        let is_own = own == Some(shard);
        let myself = if is_own { "myself," } else { "" };
        let (role, primary, link) = match ranges.is_empty() {
            false => ("master", "-", "connected"),
            true if is_own || shard.takes_clients => ("slave", primary, "connected"),
            true => ("slave,fail", primary, "disconnected"),
        };
        let ranges = ranges
            .iter()
            .map(|it| format!(" {}-{}", it.start(), it.end()));
        let ranges = String::from_iter(ranges);
        format!("{id} {host}:{port}@{port} {myself}{role} {primary} 0 0 {epoch} {link}{ranges}\n")
    };
    shards.iter().map(line).collect()
}

fn info(map: &SlotMap, has_majority: bool, epoch: u64) -> String {
    let state = if has_majority { "ok" } else { "fail" };
    let shards = by_shard(map);
    let size = shards.iter().filter(|(_, slots)| !slots.is_empty()).count();
    format!(
        "cluster_state:{state}\r\ncluster_slots_assigned:{SLOT_COUNT}\r\n\
         cluster_slots_ok:{SLOT_COUNT}\r\ncluster_slots_pfail:0\r\ncluster_slots_fail:0\r\n\
         cluster_known_nodes:{}\r\ncluster_size:{size}\r\n\
         cluster_current_epoch:{epoch}\r\ncluster_my_epoch:{epoch}\r\n",
        shards.len()
    )
}
