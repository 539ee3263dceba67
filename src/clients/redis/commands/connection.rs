//! Commands on the connection: handshakes and database selection.

use super::server::{DATABASES, REDIS_VERSION};
use crate::clients::redis::execution::{Call, Called, Session};
use crate::clients::redis::login::{Hello, client_name};
use crate::clients::redis::parser::integer;
use crate::clients::redis::reply::{
    Error, OK, push_array, push_bulk, push_integer, push_map, push_null, push_pair, push_word,
};
use crate::namespace::Namespace;

/// All connections report the same id, since no supported command takes one.
const CONNECTION_ID: i64 = 1;

/// AUTH, whose credentials have already been verified. Also READONLY and READWRITE: every node
/// serves reads and writes, and valkey-cli sends READONLY before it scans the keys.
pub fn ok(call: Call<'_, '_>) -> Called {
    call.ok()
}

/// HELLO. Any credentials have already been verified.
pub fn hello(call: Call<'_, '_>) -> Called {
    let session = call.session;
    let hello = Hello::parse(call.args)?;
    if let Some(name) = hello.name {
        session.name = name.into();
    }
    let resp = hello.resp.unwrap_or(session.resp);
    session.resp = resp;
    let out = &mut call.pipeline.responses.bytes;
    push_map(out, 7, resp);
    push_pair(out, "server", "hypercache");
    push_pair(out, "version", REDIS_VERSION);
    push_pair(out, "mode", "standalone");
    push_pair(out, "role", "master");
    push_bulk(out, b"proto");
    push_integer(out, resp.number());
    push_bulk(out, b"id");
    push_integer(out, CONNECTION_ID);
    push_bulk(out, b"modules");
    push_array(out, 0);
    Ok(None)
}

/// CLIENT
pub fn client(call: Call<'_, '_>) -> Called {
    let (session, args) = (call.session, call.args);
    let out = &mut call.pipeline.responses.bytes;
    match (args.get(1).to_ascii_uppercase().as_slice(), args.len()) {
        (b"ID", 2) => push_integer(out, CONNECTION_ID),
        (b"GETNAME", 2) if session.name.is_empty() => push_null(out, session.resp),
        (b"GETNAME", 2) => push_bulk(out, &session.name),
        (b"SETNAME", 3) => {
            session.name = client_name(args.get(2))?.into();
            out.extend_from_slice(OK);
        }
        // The client library's name and version are ignored.
        (b"SETINFO", 4) => out.extend_from_slice(OK),
        (b"INFO", 2) => {
            let caller = call.context.caller.map_or("default", |caller| &caller.id);
            let (name, database) = (session.name.escape_ascii(), session.database.name());
            let resp = session.resp.number();
            let told =
                format!("id={CONNECTION_ID} name={name} db={database} user={caller} resp={resp}\n");
            push_bulk(out, told.as_bytes());
        }
        _ => {
            return Err(Error::new(
                "unknown subcommand: CLIENT supports ID, INFO, GETNAME, SETNAME and SETINFO; use INFO clients for the connection count",
            ));
        }
    }
    Ok(None)
}

/// SELECT
pub fn select(call: Call<'_, '_>) -> Called {
    let number = u32::try_from(integer(call.args.get(1))?).ok();
    let number = number.filter(|&number| number < DATABASES);
    let number = number.ok_or_else(|| Error::new("DB index is out of range"))?;
    call.session.database = Namespace::of_database(number);
    call.ok()
}

/// PING
pub fn ping(call: Call<'_, '_>) -> Called {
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
    *call.session = Session::default();
    push_word(&mut call.pipeline.responses.bytes, "RESET");
    Ok(None)
}
