//! SENTINEL: every node answers that it is the primary, because every node takes writes.

use crate::clients::redis::execution::{Call, Called};
use crate::clients::redis::reply::{Error, Resp, push_array, push_bulk, push_map, push_pair};

/// The name that MASTERS lists, which is the usual one. The other subcommands accept any.
const LISTED_NAME: &[u8] = b"mymaster";

/// SENTINEL
pub fn sentinel(call: Call<'_, '_>) -> Called {
    let (args, resp, settings) = (call.args, call.session.resp, call.context.settings);
    let (Some(listens), None) = (&settings.redis_addr, &call.session.routing) else {
        return Err(Error::new(
            "Sentinel clients connect to HYPERCACHE_REDIS_ADDR",
        ));
    };
    let host = settings.redis_host(listens);
    let addresses = (call.endpoint)().socket.addresses();
    let port = addresses.map_or(listens.port, |(_, own)| own.port());
    let port = port.to_string();
    let out = &mut call.pipeline.responses.bytes;
    match (&*args.get(1).to_ascii_uppercase(), args.len()) {
        (b"GET-MASTER-ADDR-BY-NAME" | b"GET-PRIMARY-ADDR-BY-NAME", 3) => {
            push_array(out, 2);
            push_bulk(out, host.as_bytes());
            push_bulk(out, port.as_bytes());
        }
        (b"MASTERS" | b"PRIMARIES", 2) => {
            push_array(out, 1);
            push_primary(out, LISTED_NAME, (host, &port), resp);
        }
        (b"MASTER" | b"PRIMARY", 3) => push_primary(out, args.get(2), (host, &port), resp),
        (b"SENTINELS" | b"REPLICAS" | b"SLAVES", 3) => push_array(out, 0),
        _ => {
            return Err(Error::new(
                "SENTINEL supports MASTERS, and with a name GET-MASTER-ADDR-BY-NAME, MASTER, \
                 REPLICAS and SENTINELS; there is no failover, since every node takes writes",
            ));
        }
    }
    Ok(None)
}

fn push_primary(out: &mut Vec<u8>, name: &[u8], (host, port): (&str, &str), resp: Resp) {
    let fields = [
        ("ip", host),
        ("port", port),
        ("runid", "-"),
        ("flags", "master"),
        ("role-reported", "master"),
        ("num-slaves", "0"),
        ("num-other-sentinels", "0"),
        ("quorum", "1"),
    ];
    push_map(out, 1 + fields.len(), resp);
    push_bulk(out, b"name");
    push_bulk(out, name);
    for (field, value) in fields {
        push_pair(out, field, value);
    }
}
