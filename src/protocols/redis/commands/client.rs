//! CLIENT: names this connection, lists those of the node, and closes those of the cluster.

use std::fmt::Write;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use super::tracking;
use crate::ClientProtocol;
use crate::connected::{Action, Client, Filter, Query, ReplyUse};
use crate::redis::cluster::Library;
use crate::redis::execution::{Call, Called, job};
use crate::redis::login::{CLIENT_NAME_BYTES_MAX, client_name};
use crate::redis::parser::integer;
use crate::redis::reply::{Error, OK, push_bulk, push_integer, push_null};
use crate::telemetry::latency::Operation;

/// CLIENT
pub fn client(call: Call<'_, '_>) -> Called {
    let (profile, args) = (&call.session.profile, call.args);
    let out = &mut call.pipeline.responses.bytes;
    match (args.get(1).to_ascii_uppercase().as_slice(), args.len()) {
        (b"ID", 2) => push_integer(out, profile.id as i64),
        (b"GETNAME", 2) => match &*profile.labels.borrow().name {
            b"" => push_null(out, call.session.resp),
            name => push_bulk(out, name),
        },
        (b"SETNAME", 3) => {
            profile.labels.borrow_mut().name = client_name(args.get(2))?.into();
            return call.ok();
        }
        (b"SETINFO", 4) => return set_info(call),
        (b"INFO", 2) => {
            let own = Filter {
                ids: Some(vec![profile.id]),
                ..Filter::default()
            };
            return query(&call, own, Action::Describe(info_line), Reply::Text);
        }
        (b"LIST", _) => return list(&call),
        (b"KILL", 3..) => return kill(&call),
        (b"TRACKING", 3..) => return tracking::tracking(call),
        (b"CACHING", 3) => return tracking::caching(call),
        (b"GETREDIR", 2) => return tracking::redirect(call),
        (b"TRACKINGINFO", 2) => return tracking::info(call),
        (b"TRACKING" | b"CACHING" | b"GETREDIR" | b"TRACKINGINFO", _)
        | (b"ID" | b"GETNAME" | b"SETNAME" | b"SETINFO" | b"INFO" | b"KILL", _) => {
            return Err(call.command.wrong_arity());
        }
        (subcommand, _) => {
            if subcommand == b"REPLY" && args.get(2).eq_ignore_ascii_case(b"OFF") {
                // The client will not read this error either.
                profile.note_reply_use(ReplyUse::Off);
            }
            return Err(Error::new(
                "unknown subcommand: CLIENT supports ID, INFO, GETNAME, SETNAME, SETINFO, LIST, KILL, TRACKING, CACHING, TRACKINGINFO and GETREDIR",
            ));
        }
    }
    Ok(None)
}

/// Libraries send this when they connect, so nothing about it is an error.
fn set_info(call: Call<'_, '_>) -> Called {
    let value = call.args.get(3);
    let value = value[..value.len().min(CLIENT_NAME_BYTES_MAX)].into();
    let labels = &call.session.profile.labels;
    match call.args.get(2).to_ascii_uppercase().as_slice() {
        b"LIB-NAME" => labels.borrow_mut().library = value,
        b"LIB-VER" => labels.borrow_mut().library_version = value,
        _ => {}
    }
    call.ok()
}

fn list(call: &Call<'_, '_>) -> Called {
    let filter = parse_filter(call, false)?;
    query(call, filter, Action::Describe(list_line), Reply::Text)
}

fn kill(call: &Call<'_, '_>) -> Called {
    let (mut filter, reply) = match call.args.len() {
        3 => {
            let filter = Filter {
                address: Some(address(call.args.get(2))?),
                ..Filter::default()
            };
            (filter, Reply::OkIfAny)
        }
        _ => (parse_filter(call, true)?, Reply::Count),
    };
    // Closing its own connection would leave a transaction half done.
    if call.session.exec.is_some() {
        filter.except_id = Some(call.session.profile.id);
    }
    query(call, filter, Action::Close, reply)
}

/// What a reply says about the selected connections.
#[derive(Clone, Copy)]
enum Reply {
    /// A line for each.
    Text,
    Count,
    /// `OK`, or an error if there is none.
    OkIfAny,
}

/// Runs a query on the node's connections. A close goes on to the other nodes, because a client of the Service cannot
/// choose its node. A client of Redis Cluster asks each node itself.
fn query(call: &Call<'_, '_>, filter: Filter, action: Action, reply: Reply) -> Called {
    let query = Query {
        asker: call.session.profile.id,
        filter,
        action,
    };
    let asks_others = matches!(action, Action::Close) && call.session.routing.is_none();
    job(Operation::List, 0, async move |steps| {
        let selected = steps.core.connections(&query).await;
        let mut count = selected.len();
        if asks_others && !query.filter.is_complete_with(count) {
            let elsewhere = steps.core.close_elsewhere(&query.filter).await;
            count += elsewhere.count;
            if !elsewhere.silent.is_empty() && !query.filter.is_complete_with(count) {
                return Err(Error::new(format!(
                    "{} did not answer; the other nodes have closed {count} connections",
                    elsewhere.silent.join(", ")
                )));
            }
        }
        let out = &mut steps.pipeline.responses.bytes;
        match reply {
            Reply::Text => {
                let lines = selected.iter().flat_map(|it| [&*it.description, "\n"]);
                push_bulk(out, String::from_iter(lines).as_bytes());
            }
            Reply::Count => push_integer(out, count as i64),
            Reply::OkIfAny if count == 0 => return Err(Error::new("No such client")),
            Reply::OkIfAny => out.extend_from_slice(OK),
        }
        steps.pipeline.closes |=
            matches!(query.action, Action::Close) && selected.iter().any(|it| it.id == query.asker);
        Ok(())
    })
}

/// Parses the filters of LIST and KILL. `skips_own` is the default of SKIPME.
fn parse_filter(call: &Call<'_, '_>, mut skips_own: bool) -> Result<Filter, Error> {
    let mut filter = Filter::default();
    let mut is_of_other_type = false;
    let mut args = call.args.from(2).peekable();
    while let Some(name) = args.next() {
        let value = args.next().ok_or_else(Error::syntax)?;
        match name.to_ascii_uppercase().as_slice() {
            b"ID" => {
                let ids = filter.ids.get_or_insert_default();
                ids.push(id(value)?);
                while let Some(next) = args.next_if(|next| integer(next).is_ok()) {
                    ids.push(id(next)?);
                }
            }
            b"ADDR" => filter.address = Some(address(value)?),
            b"LADDR" => filter.local_address = Some(address(value)?),
            b"IP" => filter.ip = Some(ip(value)?),
            b"NAME" => filter.name = Some(value.into()),
            b"USER" => filter.user = Some(value.into()),
            b"MAXAGE" => {
                let seconds = u64::try_from(integer(value)?).ok().filter(|&it| it > 0);
                let seconds = seconds.ok_or_else(|| Error::new("MAXAGE must be greater than 0"))?;
                filter.age_min = Duration::from_secs(seconds);
            }
            b"SKIPME" if value.eq_ignore_ascii_case(b"yes") => skips_own = true,
            b"SKIPME" if value.eq_ignore_ascii_case(b"no") => skips_own = false,
            b"TYPE" => {
                filter.is_subscriber = is_subscriber(value)?;
                is_of_other_type |= filter.is_subscriber.is_none();
            }
            _ => return Err(Error::syntax()),
        }
    }
    filter.ids.iter_mut().for_each(|ids| ids.sort_unstable());
    if is_of_other_type {
        filter.ids = Some(Vec::new());
    }
    filter.except_id = skips_own.then_some(call.session.profile.id);
    Ok(filter)
}

/// Whether a TYPE means subscribers or the other clients; `None` if no connection is of that type.
fn is_subscriber(name: &[u8]) -> Result<Option<bool>, Error> {
    match name.to_ascii_lowercase().as_slice() {
        b"normal" => Ok(Some(false)),
        b"pubsub" => Ok(Some(true)),
        b"master" | b"primary" | b"replica" | b"slave" => Ok(None),
        _ => Err(Error::new(
            "unknown client type: expected normal, master, replica or pubsub",
        )),
    }
}

fn id(text: &[u8]) -> Result<u64, Error> {
    let id = integer(text).ok().and_then(|id| u64::try_from(id).ok());
    id.filter(|&id| id > 0)
        .ok_or_else(|| Error::new("client-id should be greater than 0"))
}

fn address(text: &[u8]) -> Result<SocketAddr, Error> {
    let address = str::from_utf8(text).ok().and_then(|it| it.parse().ok());
    address.ok_or_else(|| Error::new("invalid address: expected ip:port, as CLIENT LIST shows it"))
}

fn ip(text: &[u8]) -> Result<IpAddr, Error> {
    let ip = str::from_utf8(text).ok().and_then(|it| it.parse().ok());
    ip.ok_or_else(|| Error::new("invalid IP address: expected one without a port"))
}

/// Only fields that Redis 7.2 has: go-redis rejects a reply to CLIENT INFO with any other.
fn info_line(client: &Client<'_>) -> String {
    let labels = client.profile.labels.borrow();
    let activity = client.profile.activity.get();
    let queued = activity.and_then(|it| it.queued);
    let [channels, patterns, sharded] = client.profile.subscriptions.get();
    let flags = match (client.profile.is_subscriber(), queued.is_some()) {
        (true, true) => "Px",
        (true, false) => "P",
        (false, true) => "x",
        (false, false) => "N",
    };
    let mut line = format!(
        "id={} addr={} laddr={} name={} age={} idle={} flags={flags} db={} sub={channels} \
         psub={patterns} ssub={sharded} multi={} cmd={} user={}",
        client.profile.id,
        client.address,
        client.local_address,
        word(&labels.name),
        client.age.as_secs(),
        client.idle.as_secs(),
        activity.map_or(0, |it| it.database),
        queued.map_or(-1, i64::from),
        activity.and_then(|it| it.last_command).unwrap_or("NULL"),
        word(client.user.as_bytes()),
    );
    if client.protocol == ClientProtocol::Redis {
        let _ = write!(
            line,
            " resp={} lib-name={} lib-ver={}",
            activity.map_or(2, |it| it.resp),
            word(&labels.library),
            word(&labels.library_version),
        );
    }
    line
}

fn list_line(client: &Client<'_>) -> String {
    let mut line = info_line(client);
    let (received, sent) = (client.received_bytes, client.sent_bytes);
    let _ = write!(line, " tot-net-in={received} tot-net-out={sent}");
    if client.protocol == ClientProtocol::Redis {
        let commands = client.profile.activity.get().map_or(0, |it| it.commands);
        let library = Library::of(&client.profile.labels.borrow()).name;
        let _ = write!(line, " tot-cmds={commands} treated-as={library}");
    }
    line + " protocol=" + client.protocol.name()
}

/// Escapes what would end a field or a line, so that no client can forge another's entry.
fn word(bytes: &[u8]) -> String {
    let mut word = String::with_capacity(bytes.len());
    for &byte in bytes {
        match byte.is_ascii_graphic() {
            true => word.push(byte.into()),
            false => word += &format!("\\x{byte:02x}"),
        }
    }
    word
}
