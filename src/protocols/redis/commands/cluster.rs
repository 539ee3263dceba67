//! CLUSTER: the slot map in the three forms that clients ask for.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use crate::auth::Scope;
use crate::redis::cluster::Library;
use crate::redis::cluster::Routing;
use crate::redis::cluster::SlotMap;
use crate::redis::cluster::library::{Replicas, Rerouting};
use crate::redis::cluster::map::Shard;
use crate::redis::cluster::map_reads::{MapRead, MapsGiven};
use crate::redis::cluster::scope::Standby;
use crate::redis::execution::listing::KEYS_AT_ONCE;
use crate::redis::execution::{Call, Called, Steps};
use crate::redis::parser::integer;
use crate::redis::reply::{Error, Resp, push_array, push_bulk, push_integer, push_map, push_pair};
use crate::slot::{SLOT_COUNT, slot_of};
use crate::store::Position;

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
    let name = args.get(1).to_ascii_uppercase();
    // A node that has not joined would name itself for every slot.
    let reads_map = matches!(&*name, b"SLOTS" | b"SHARDS" | b"NODES");
    if !view.joined() && reads_map {
        return Err(Error::joining());
    }
    if matches!(
        (&*name, args.len()),
        (b"COUNTKEYSINSLOT", 3) | (b"GETKEYSINSLOT", 4)
    ) {
        return keys_in_slot(&call);
    }
    if reads_map && let Some(read) = map_read(&call) {
        routing.current.reads.record(read);
    }
    let library = Library::of(&call.session.profile.labels.borrow());
    let has_standbys = library.rerouting == Rerouting::Standbys && name == b"NODES";
    if has_standbys && let Ok((client, _)) = (call.endpoint)().socket.addresses() {
        routing
            .current
            .reads
            .record(MapRead::with_standbys(client.ip()));
    }
    let replicas = match routing.redirects() {
        true => library.replicas,
        false => Replicas::None,
    };
    let is_replica = replicas == Replicas::InSlots && routing.is_shared_by_shards();
    let out = &mut call.pipeline.responses.bytes;
    routing.with_map(|map, own| {
        match (&*name, args.len()) {
            (b"SLOTS", 2) => push_slots(out, map, replicas == Replicas::InSlots),
            (b"SHARDS", 2) => push_shards(out, map, resp),
            (b"NODES", 2) => {
                let failovers = routing.current.failovers().filter(|_| has_standbys);
                let map = failovers.as_deref().unwrap_or(map);
                let own = own.map(|shard| Myself { shard, is_replica });
                push_bulk(out, nodes(map, own, replicas == Replicas::InNodes, view.epoch()).as_bytes());
            }
            (b"MYID", 2) if is_replica => push_bulk(out, own.map(Shard::replica_id).unwrap_or_default().as_bytes()),
            (b"REPLICAS" | b"SLAVES", 3) => {
                let shard = map.shards.iter().find(|it| it.id.as_bytes() == args.get(2));
                let shard = shard.ok_or_else(|| Error::new("Unknown node"))?;
                push_array(out, map.routes.into());
                if map.routes {
                    push_bulk(out, replica_line(shard, "", view.epoch()).as_bytes());
                }
            }
            (b"INFO", 2) => push_bulk(
                out,
                info(map, view.joined() && !view.majority_lost(), view.epoch()).as_bytes(),
            ),
            (b"MYID" | b"MYSHARDID", 2) => push_bulk(out, own.map_or("", |it| &it.id).as_bytes()),
            (b"KEYSLOT", 3) => push_integer(out, slot_of(args.get(2)).into()),
            _ => {
                return Err(Error::new(
                    "CLUSTER supports SLOTS, SHARDS, NODES, INFO, MYID, MYSHARDID, REPLICAS id, KEYSLOT key, \
                     COUNTKEYSINSLOT slot and GETKEYSINSLOT slot count; \
                     nodes assign slots on their own",
                ));
            }
        }
        Ok(None)
    })
}

/// That this client has been given the current map. `None` if slots do not tell where keys are.
pub fn map_read(call: &Call<'_, '_>) -> Option<MapRead> {
    let routing = call.session.routing.as_ref().filter(|it| it.redirects())?;
    let (client, _) = (call.endpoint)().socket.addresses().ok()?;
    let library = &call.session.profile.labels.borrow().library;
    Some(MapRead::new(client.ip(), library, routing.current.layout()))
}

/// A connection to a standby from a client that looks like Redisson. A plain client that begins with PING
/// looks the same and expects all keys, but has never read the map.
pub struct StandbyGuess {
    standby: Standby,
    /// What to ask the other nodes, unless this one has given the map.
    unconfirmed: Option<MapRead>,
}

impl StandbyGuess {
    pub fn of(call: &Call<'_, '_>) -> Option<Self> {
        let library = Library::of(&call.session.profile.labels.borrow());
        let routing = call.session.routing.as_ref();
        let routing = routing.filter(|_| library.rerouting == Rerouting::Standbys)?;
        let (client, own) = (call.endpoint)().socket.addresses().ok()?;
        let read = MapRead::with_standbys(client.ip());
        Some(Self {
            standby: routing.as_standby(own.port())?,
            unconfirmed: (routing.current.reads.given(read) != MapsGiven::OnlyThis).then_some(read),
        })
    }

    /// The standby, if a node has given Redisson's map to the client's address.
    pub async fn confirm(self, steps: &mut Steps<'_>) -> Option<Standby> {
        match self.unconfirmed {
            Some(read) if steps.core.maps_given(read).await != MapsGiven::OnlyThis => None,
            _ => Some(self.standby),
        }
    }
}

/// COUNTKEYSINSLOT and GETKEYSINSLOT
fn keys_in_slot(call: &Call<'_, '_>) -> Called {
    let database = &call.session.database;
    if call
        .context
        .caller
        .is_some_and(|it| !it.may(Scope::Read, database, b""))
    {
        return Err(Error::coded(
            "NOPERM",
            "this identity may not list the whole database",
        ));
    }
    let invalid = || Error::new("Invalid slot or number of keys");
    let slot = u16::try_from(integer(call.args.get(2))?).ok();
    let slot = slot.filter(|&it| it < SLOT_COUNT).ok_or_else(invalid)?;
    let wanted = call
        .args
        .from(3)
        .next()
        .map(|it| usize::try_from(integer(it)?).map_err(|_| invalid()))
        .transpose()?;
    call.list(
        Routing::counted,
        b"*",
        Position::START,
        KEYS_AT_ONCE,
        async move |it, steps| it.in_slot(slot, wanted, steps).await,
    )
}

/// The replica of a range is at its own node. Where cores are shards, the first range of each has all other
/// nodes too: phpredis looks only there, and must know any seed that it is sent to.
fn push_slots(out: &mut Vec<u8>, map: &SlotMap, with_replicas: bool) {
    let ranges = map.ranges();
    let named = ranges.iter().map(|&(_, shard)| &map.shards[shard]);
    let nodes = BTreeMap::from_iter(named.map(|shard| (shard.node, shard)));
    let mut seen = BTreeSet::new();
    push_array(out, ranges.len());
    for (slots, index) in ranges {
        let shard = &map.shards[index];
        let has_all = seen.insert(index) && map.is_per_core();
        let replicas = nodes
            .values()
            .filter(|it| with_replicas && (has_all || it.node == shard.node));
        push_array(out, 3 + replicas.clone().count());
        push_range(out, &slots);
        push_endpoint(out, &shard.host, shard.port, &shard.id);
        replicas.for_each(|it| push_endpoint(out, &it.host, it.replica_port, &it.replica_id()));
    }
}

fn push_endpoint(out: &mut Vec<u8>, host: &str, port: u16, id: &str) {
    push_array(out, 3);
    push_bulk(out, host.as_bytes());
    push_integer(out, port.into());
    push_bulk(out, id.as_bytes());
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

/// What CLUSTER NODES marks as `myself`.
#[derive(Clone, Copy)]
struct Myself<'a> {
    shard: &'a Shard,
    /// Whether it is the shard's replica, and not the shard.
    is_replica: bool,
}

/// A shard without slots appears as a failed replica of nobody. Clients then follow a redirect to it
/// when it is back, and meanwhile ask it for nothing. One of another zone is left out, or they would adopt its map.
fn nodes(map: &SlotMap, own: Option<Myself<'_>>, with_replicas: bool, epoch: u64) -> String {
    let mut lines = String::new();
    for (shard, ranges) in by_shard(map) {
        let Shard { id, host, port, .. } = shard;
        let own = own.filter(|it| it.shard == shard);
        let (role, link) = match ranges.is_empty() {
            false => ("master", "connected"),
            true if shard.is_far && own.is_none() => continue,
            true => ("slave,fail", "disconnected"),
        };
        let is_own_replica = own.is_some_and(|it| it.is_replica);
        let myself = if own.is_some() && !is_own_replica {
            "myself,"
        } else {
            ""
        };
        let slots = String::from_iter(
            ranges
                .iter()
                .map(|it| format!(" {}-{}", it.start(), it.end())),
        );
        lines += &format!("{id} {host}:{port}@{port} {myself}{role} - 0 0 {epoch} {link}{slots}\n");
        if is_own_replica {
            lines += &(replica_line(shard, "myself,", epoch) + "\n");
        } else if with_replicas && !ranges.is_empty() {
            lines += &(replica_line(shard, "", epoch) + "\n");
        }
    }
    lines
}

fn replica_line(shard: &Shard, myself: &str, epoch: u64) -> String {
    let Shard {
        id,
        host,
        replica_port: port,
        ..
    } = shard;
    format!(
        "{} {host}:{port}@{port} {myself}slave {id} 0 0 {epoch} connected",
        shard.replica_id()
    )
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
