//! The functions that Rust provides to scripts. `prelude.lua` builds the globals from them.

use std::cell::Cell;

use mlua::chunk::Compiler;
use mlua::{IntoLuaMulti, LightUserData, Lua, LuaOptions, MultiValue, StdLib, Table, Value};

use super::meter::{self, Stop};
use super::native::{Arguments, Native, Returned, VALUES_MAX, failure};
use super::stack::Functions;
use super::{adapters, bit, cjson, cmsgpack, hash_of, structs};
use crate::redis::reply::Resp;

/// The longest message of `redis.log`.
const LOG_BYTES_MAX: usize = 1 << 10;

thread_local! {
    static SCRIPT_RESP: Cell<Resp> = const { Cell::new(Resp::V2) };
    static RANDOM: Cell<u64> = const { Cell::new(0) };
}

/// Resets all that a script can set.
pub fn begin_run(seed: u64) {
    SCRIPT_RESP.set(Resp::V2);
    RANDOM.set(seed);
    cjson::reset_options();
}

/// All that a script has set. One that pauses takes it along, because others run meanwhile.
#[derive(Clone, Copy)]
pub struct Saved(Resp, u64, cjson::Options);

impl Saved {
    pub fn now() -> Self {
        Self(SCRIPT_RESP.get(), RANDOM.get(), cjson::options())
    }

    pub fn restore(self) {
        SCRIPT_RESP.set(self.0);
        RANDOM.set(self.1);
        cjson::set_options(self.2);
    }
}

/// The protocol version in which the running script reads replies.
pub fn script_resp() -> Resp {
    SCRIPT_RESP.get()
}

/// An interpreter with Luau's own libraries.
pub fn interpreter() -> mlua::Result<Lua> {
    let libraries = StdLib::TABLE | StdLib::STRING | StdLib::MATH;
    Lua::new_with(libraries, LuaOptions::new())
}

/// Replaces the globals with those that scripts see, and makes them read-only.
pub fn install(lua: &Lua, functions: &Functions) -> mlua::Result<()> {
    adapters::install(lua)?;
    let natives = lua.create_table()?;
    let own: &[Native] = &[
        ("sha1hex", sha1hex),
        ("log", log),
        ("setresp", setresp),
        ("random", random),
        ("randomseed", randomseed),
        ("find", find),
    ];
    for (name, functions) in [
        ("own", own),
        ("bit", bit::FUNCTIONS),
        ("cjson", cjson::FUNCTIONS),
        ("cmsgpack", cmsgpack::FUNCTIONS),
        ("struct", structs::FUNCTIONS),
    ] {
        natives.set(name, library(lua, functions)?)?;
    }
    cjson::add_converters(lua, &natives.get("cjson")?)?;
    // The only value of this type is `cjson.null`.
    lua.set_type_metatable::<LightUserData>(Some(lua.create_table()?));
    let inputs = (
        natives,
        &functions.call,
        &functions.pcall,
        Value::NULL,
        VALUES_MAX,
    );
    // Without line numbers, errors name the script's line and never one of the prelude.
    let prelude = lua.load(include_str!("prelude.lua"));
    let prelude = prelude.set_compiler(Compiler::new().set_debug_level(0));
    prelude.call::<()>(inputs)?;
    // Lets Luau resolve globals when it loads a script.
    lua.globals().set_safeenv(true);
    Ok(())
}

/// Each function returns true and its results, or false and a message. If mlua raised the error, a
/// script would catch an opaque value instead of a string.
fn library(lua: &Lua, functions: &[Native]) -> mlua::Result<Table> {
    let table = lua.create_table()?;
    for &(name, function) in functions {
        let function = move |lua: &Lua, values: MultiValue| {
            // Its time may grow with its input.
            meter::check_soon();
            match function(&Arguments { lua, name, values }) {
                Ok(mut results) => {
                    results.push_front(Value::Boolean(true));
                    Ok(results)
                }
                Err(mlua::Error::RuntimeError(message)) => (false, message).into_lua_multi(lua),
                Err(_) => {
                    meter::stop(Stop::Memory);
                    false.into_lua_multi(lua)
                }
            }
        };
        table.set(name, lua.create_function(function)?)?;
    }
    Ok(table)
}

fn sha1hex(arguments: &Arguments<'_>) -> Returned {
    let hash = match arguments.text(1) {
        Ok(text) => hash_of(&text.as_bytes()),
        Err(_) => hash_of(b""),
    };
    arguments.returns_text(&hash)
}

/// All levels are logged at debug: a client must not be able to fill the node's log.
fn log(arguments: &Arguments<'_>) -> Returned {
    if tracing::enabled!(tracing::Level::DEBUG) {
        let mut line = Vec::new();
        for text in (1..=arguments.count()).filter_map(|place| arguments.text(place).ok()) {
            let room = LOG_BYTES_MAX - line.len();
            line.extend(text.as_bytes().iter().chain(b" ").take(room));
        }
        let text = String::from_utf8_lossy(line.trim_ascii_end());
        tracing::debug!(%text, "a script called redis.log");
    }
    arguments.returns(())
}

fn setresp(arguments: &Arguments<'_>) -> Returned {
    let is_v3 = arguments.number(1)? == 3.0;
    SCRIPT_RESP.set(if is_v3 { Resp::V3 } else { Resp::V2 });
    arguments.returns(())
}

/// POSIX's `lrand48`, so that a seed gives the numbers that it gives in Redis.
fn random(arguments: &Arguments<'_>) -> Returned {
    let state = RANDOM.get().wrapping_mul(0x5_deec_e66d).wrapping_add(11) % (1 << 48);
    RANDOM.set(state);
    let most = i32::MAX as u64;
    let fraction = ((state >> 17) % most) as f64 / most as f64;
    let (least, most) = match arguments.count() {
        0 => return arguments.returns(fraction),
        1 => (1.0, arguments.number(1)?.trunc()),
        2 => (arguments.number(1)?.trunc(), arguments.number(2)?.trunc()),
        _ => return Err(failure("wrong number of arguments")),
    };
    if least > most {
        return Err(arguments.bad(arguments.count(), "interval is empty"));
    }
    arguments.returns((fraction * (most - least + 1.0)).floor() + least)
}

fn randomseed(arguments: &Arguments<'_>) -> Returned {
    let seed = arguments.number(1)? as i64 as u32;
    RANDOM.set(u64::from(seed) << 16 | 0x330e);
    arguments.returns(())
}

/// `string.find` in linear time. Returns false for a pattern, which Luau must match.
fn find(arguments: &Arguments<'_>) -> Returned {
    let (text, sought) = (arguments.text(1)?.as_bytes(), arguments.text(2)?.as_bytes());
    let is_plain = !matches!(arguments.get(4), Value::Nil | Value::Boolean(false));
    if !is_plain && sought.iter().any(|byte| b"^$*+?.([%-".contains(byte)) {
        return arguments.returns(false);
    }
    let start = match arguments.integer_or(3, 1)? {
        from_end @ ..0 => text.len().saturating_sub(from_end.unsigned_abs() as usize),
        place => (place.max(1) as usize - 1).min(text.len()),
    };
    match memchr::memmem::find(&text[start..], &sought) {
        Some(at) => arguments.returns((start + at + 1, start + at + sought.len())),
        None => arguments.returns(Value::Nil),
    }
}
