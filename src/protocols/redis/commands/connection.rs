//! Commands on the connection: handshakes and database selection.

use super::server::REDIS_VERSION;
use crate::redis::execution::command::database;
use crate::redis::execution::{Call, Called};
use crate::redis::login::Hello;
use crate::redis::reply::{
    Error, push_array, push_bulk, push_integer, push_map, push_pair, push_word,
};

/// A login, a name, READONLY and PING.
const HANDSHAKE_COMMANDS_MAX: u64 = 4;

/// AUTH, whose credentials have already been verified.
pub fn ok(call: Call<'_, '_>) -> Called {
    call.ok()
}

/// READONLY and READWRITE. Every port serves reads and writes in any case.
pub fn read_only(call: Call<'_, '_>) -> Called {
    if let Some(routing) = &mut call.session.routing {
        routing.is_read_only = call.command.name == "readonly";
    }
    call.ok()
}

/// HELLO. Any credentials have already been verified.
pub fn hello(call: Call<'_, '_>) -> Called {
    let session = call.session;
    let hello = Hello::parse(call.args)?;
    if let Some(name) = hello.name {
        session.profile.labels.borrow_mut().name = name.into();
    }
    let resp = hello.resp.unwrap_or(session.resp);
    session.resp = resp;
    let out = &mut call.pipeline.responses.bytes;
    push_map(out, 7, resp);
    let (server, version) = match call.context.settings.redis_compatibility {
        true => ("redis", "7.4.0"),
        false => ("hypercache", REDIS_VERSION),
    };
    push_pair(out, "server", server);
    push_pair(out, "version", version);
    push_pair(out, "mode", session.mode());
    push_pair(out, "role", "master");
    push_bulk(out, b"proto");
    push_integer(out, resp.number());
    push_bulk(out, b"id");
    push_integer(out, session.profile.id as i64);
    push_bulk(out, b"modules");
    push_array(out, 0);
    Ok(None)
}

/// SELECT
pub fn select(call: Call<'_, '_>) -> Called {
    call.session.database = database(call.args.get(1))?;
    call.ok()
}

/// PING. Proxies check a server's health with it.
pub fn ping(call: Call<'_, '_>) -> Called {
    if !call.context.view.joined() {
        return Err(Error::joining());
    }
    if call.session.commands <= HANDSHAKE_COMMANDS_MAX && call.session.messaging.is_none() {
        call.session.profile.labels.borrow_mut().began_with_ping = true;
    }
    let out = &mut call.pipeline.responses.bytes;
    match call.args.len() {
        1 => push_word(out, "PONG"),
        2 => push_bulk(out, call.args.get(1)),
        _ => return Err(Error::new("wrong number of arguments for 'ping' command")),
    }
    Ok(None)
}

/// ECHO
pub fn echo(call: Call<'_, '_>) -> Called {
    push_bulk(&mut call.pipeline.responses.bytes, call.args.get(1));
    Ok(None)
}

/// QUIT
pub fn quit(call: Call<'_, '_>) -> Called {
    call.pipeline.closes = true;
    call.ok()
}

/// RESET
pub fn reset(call: Call<'_, '_>) -> Called {
    call.session.reset();
    push_word(&mut call.pipeline.responses.bytes, "RESET");
    Ok(None)
}
