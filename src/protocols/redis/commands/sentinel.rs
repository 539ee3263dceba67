//! SENTINEL: every node is one, and names the [client's primary](crate::redis::cluster::sentinels).

use crate::cluster::NodeIx;
use crate::cluster::membership::RedisAddress;
use crate::commands::schedule::{Access, Footprint};
use crate::redis::cluster::Library;
use crate::redis::cluster::sentinels::{
    Asker, KnownPrimary, Probe, Sentinels, is_channel, preferred_to,
};
use crate::redis::execution::script::hash_of;
use crate::redis::execution::{Call, Called, Steps, job};
use crate::redis::messaging::channels;
use crate::redis::parser::Args;
use crate::redis::reply::{Error, Resp, push_array, push_bulk, push_map, push_pair};
use crate::telemetry::latency::Operation;

/// The forms in which SENTINEL names the primary.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Form {
    Address,
    Fields,
    List,
}

/// SENTINEL
pub fn sentinel(call: Call<'_, '_>) -> Called {
    let Call { args, context, .. } = call;
    let resp = call.session.resp;
    if !context.view.joined() {
        return Err(Error::joining());
    }
    let subcommand = args.get(1).to_ascii_uppercase();
    let name = args.from(2).next().map(channels::check).transpose()?;
    let (Some(own), Some(primary)) = (own_address(&call), find_primary(&call, name)) else {
        return Err(Error::new(
            "Sentinel clients connect to HYPERCACHE_REDIS_ADDR",
        ));
    };
    let mut others = Sentinels::of(context.view).0;
    others.retain(|it| it.0 != own);
    let out = &mut call.pipeline.responses.bytes;
    let form = match (&*subcommand, args.len()) {
        (b"GET-MASTER-ADDR-BY-NAME" | b"GET-PRIMARY-ADDR-BY-NAME", 3) => Some(Form::Address),
        (b"MASTERS" | b"PRIMARIES", 2) => Some(Form::List),
        (b"MASTER" | b"PRIMARY", 3) => Some(Form::Fields),
        (b"REPLICAS" | b"SLAVES", 3) => {
            push_array(out, 0);
            None
        }
        (b"SENTINELS", 3) => {
            push_array(out, others.len());
            for (other, _) in &others {
                let id = hash_of(format!("{}:{}", other.host, other.port).as_bytes());
                let run_id = id.escape_ascii().to_string();
                push_instance(
                    out,
                    &id,
                    other,
                    &[("runid", &run_id), ("flags", "sentinel")],
                    resp,
                );
            }
            None
        }
        _ => {
            return Err(Error::new(
                "SENTINEL supports MASTERS, and with a name GET-MASTER-ADDR-BY-NAME, MASTER, \
                 REPLICAS and SENTINELS; there is no failover, since every node takes writes",
            ));
        }
    };
    let (names, client) = (primary.names.clone(), primary.client);
    call.session.primary = Some(Box::new(primary));
    let Some(form) = form else { return Ok(None) };
    let preferred = preferred_to(&own, client, context.view);
    let probing = job(Operation::List, 0, async move |steps| {
        let address = first_to_answer(preferred, steps).await.unwrap_or(own);
        let out = &mut steps.pipeline.responses.bytes;
        if form == Form::List {
            push_array(out, names.len());
        }
        if form == Form::Address {
            push_array(out, 2);
            push_bulk(out, address.host.as_bytes());
            push_bulk(out, address.port.to_string().as_bytes());
        } else {
            for name in &names {
                push_primary(out, name, &address, others.len(), resp);
            }
        }
        Ok(())
    })?;
    let no_keys = Footprint::Keys(Vec::new(), Access::Read);
    Ok(probing.map(|job| job.naming(Some(no_keys))))
}

/// Whether a request only asks where the primary is.
#[cold]
pub fn is_discovery(command: &str, args: Args<'_>) -> bool {
    command == "sentinel"
        || matches!(command, "subscribe" | "unsubscribe") && args.from(1).all(is_channel)
}

/// The first of these nodes that answers a probe. The search ends at a silent one, because clients give
/// a Sentinel as little as 100 ms.
async fn first_to_answer(
    nodes: Vec<(NodeIx, RedisAddress)>,
    steps: &mut Steps<'_>,
) -> Option<RedisAddress> {
    for (node, address) in nodes {
        match steps.core.probe(node).await {
            Probe::Answered => return Some(address),
            Probe::Refused => {}
            Probe::Silent => break,
        }
    }
    None
}

fn own_address(call: &Call<'_, '_>) -> Option<RedisAddress> {
    let view = call.context.view;
    let (_, node) = view.nodes().find(|(node, _)| *node == view.me())?;
    node.redis_address
        .clone()
        .filter(|_| call.session.routing.is_none())
}

/// The client's primary, under the name that it has asked for, or else all names. `None` on a cluster port.
pub fn find_primary(call: &Call<'_, '_>, name: Option<&[u8]>) -> Option<KnownPrimary> {
    let (own, settings) = (own_address(call)?, call.context.settings);
    let library = Library::of(&call.session.profile.labels.borrow());
    let is_zonal = settings.sentinel_local_zone && !library.follows_every_sentinel;
    let client = Asker {
        ip: (call.endpoint)()
            .socket
            .addresses()
            .ok()
            .map(|it| it.0.ip()),
        zone: is_zonal.then_some(settings.zone),
    };
    let listed = settings
        .sentinel_names
        .iter()
        .map(|it| it.as_bytes().into());
    let sentinels = Sentinels::of(call.context.view);
    Some(KnownPrimary {
        names: name.map_or_else(|| listed.collect(), |name| vec![name.into()]),
        address: sentinels.primary_of(client).cloned().unwrap_or(own),
        alternatives: sentinels.zonal_primaries(client),
        client,
    })
}

fn push_primary(
    out: &mut Vec<u8>,
    name: &[u8],
    address: &RedisAddress,
    other_sentinels: usize,
    resp: Resp,
) {
    let fields = [
        ("runid", "-"),
        ("flags", "master"),
        ("role-reported", "master"),
        ("num-slaves", "0"),
        ("num-other-sentinels", &other_sentinels.to_string()),
        ("quorum", "1"),
    ];
    push_instance(out, name, address, &fields, resp);
}

fn push_instance(
    out: &mut Vec<u8>,
    name: &[u8],
    address: &RedisAddress,
    fields: &[(&str, &str)],
    resp: Resp,
) {
    push_map(out, 3 + fields.len(), resp);
    push_bulk(out, b"name");
    push_bulk(out, name);
    push_pair(out, "ip", &address.host);
    push_pair(out, "port", &address.port.to_string());
    for (field, value) in fields {
        push_pair(out, field, value);
    }
}
