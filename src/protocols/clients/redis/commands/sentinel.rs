//! SENTINEL: every node is one, and names the [client's primary](crate::clients::redis::cluster::sentinels).

use crate::clients::redis::cluster::sentinels::{DEFAULT_NAME, KnownPrimary, Sentinels};
use crate::clients::redis::execution::script::hash_of;
use crate::clients::redis::execution::{Call, Called};
use crate::clients::redis::messaging::channels;
use crate::clients::redis::reply::{Error, Resp, push_array, push_bulk, push_map, push_pair};
use crate::cluster::membership::RedisAddress;

/// SENTINEL
pub fn sentinel(call: Call<'_, '_>) -> Called {
    let Call { args, context, .. } = call;
    let resp = call.session.resp;
    if !context.view.joined() {
        return Err(Error::joining());
    }
    let subcommand = args.get(1).to_ascii_uppercase();
    let name = channels::check(args.from(2).next().unwrap_or(DEFAULT_NAME))?;
    let primary = find_primary(&call, name)
        .ok_or_else(|| Error::new("Sentinel clients connect to HYPERCACHE_REDIS_ADDR"))?;
    let mut others = Sentinels::of(context.view).0;
    let own = own_address(&call);
    others.retain(|it| Some(it) != own.as_ref());
    let out = &mut call.pipeline.responses.bytes;
    match (&*subcommand, args.len()) {
        (b"GET-MASTER-ADDR-BY-NAME" | b"GET-PRIMARY-ADDR-BY-NAME", 3) => {
            push_array(out, 2);
            push_bulk(out, primary.address.host.as_bytes());
            push_bulk(out, primary.address.port.to_string().as_bytes());
        }
        (b"MASTERS" | b"PRIMARIES", 2) => {
            push_array(out, 1);
            push_primary(out, &primary, others.len(), resp);
        }
        (b"MASTER" | b"PRIMARY", 3) => push_primary(out, &primary, others.len(), resp),
        (b"REPLICAS" | b"SLAVES", 3) => push_array(out, 0),
        (b"SENTINELS", 3) => {
            push_array(out, others.len());
            for other in &others {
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
        }
        _ => {
            return Err(Error::new(
                "SENTINEL supports MASTERS, and with a name GET-MASTER-ADDR-BY-NAME, MASTER, \
                 REPLICAS and SENTINELS; there is no failover, since every node takes writes",
            ));
        }
    }
    call.session.primary = Some(Box::new(primary));
    Ok(None)
}

fn own_address(call: &Call<'_, '_>) -> Option<RedisAddress> {
    let view = call.context.view;
    let (_, node) = view.nodes().find(|(node, _)| *node == view.me())?;
    node.redis_address
        .clone()
        .filter(|_| call.session.routing.is_none())
}

/// The client's primary. `None` on a cluster port.
pub fn find_primary(call: &Call<'_, '_>, name: &[u8]) -> Option<KnownPrimary> {
    let own = own_address(call)?;
    let client = (call.endpoint)()
        .socket
        .addresses()
        .ok()
        .map(|(client, _)| client.ip());
    Some(KnownPrimary {
        name: name.into(),
        address: Sentinels::of(call.context.view)
            .primary_of(client)
            .cloned()
            .unwrap_or(own),
        client,
    })
}

fn push_primary(out: &mut Vec<u8>, primary: &KnownPrimary, other_sentinels: usize, resp: Resp) {
    let fields = [
        ("runid", "-"),
        ("flags", "master"),
        ("role-reported", "master"),
        ("num-slaves", "0"),
        ("num-other-sentinels", &other_sentinels.to_string()),
        ("quorum", "1"),
    ];
    push_instance(out, &primary.name, &primary.address, &fields, resp);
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
