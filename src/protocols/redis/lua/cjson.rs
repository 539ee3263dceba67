//! The `cjson` library. Strings are bytes, as in Lua, so neither side checks for UTF-8.

mod decode;
mod encode;

use std::cell::Cell;

use mlua::{Lua, Table, Value};

use super::native::{Arguments, Native, Returned};
use super::numbers::LUA_DIGITS;
use super::stack::{self, Stack};

/// The functions that set options.
pub const FUNCTIONS: &[Native] = &[
    ("encode_number_precision", number_precision),
    ("encode_sparse_array", sparse_array),
    // No buffer outlives a call, and a script cannot tell.
    ("encode_keep_buffer", |it| it.returns(is_on(it, 1, true))),
];

/// What a script has set. It lasts for its run only.
#[derive(Clone, Copy)]
pub struct Options {
    digits: usize,
    /// Whether a sparse array becomes an object, instead of an error.
    converts_sparse: bool,
    /// An array is sparse if its last index is above this many times its elements. 0 for never.
    sparse_ratio: i64,
    /// No array up to this length is sparse.
    sparse_safe: i64,
}

const DEFAULTS: Options = Options {
    digits: LUA_DIGITS,
    converts_sparse: false,
    sparse_ratio: 2,
    sparse_safe: 10,
};

thread_local! {
    static OPTIONS: Cell<Options> = const { Cell::new(DEFAULTS) };
}

/// Adds `encode` and `decode` to the table of [`FUNCTIONS`].
pub fn add_converters(lua: &Lua, library: &Table) -> mlua::Result<()> {
    library.set("encode", stack::converter::<encode::Encoder>(lua)?)?;
    library.set("decode", stack::converter::<decode::Decoder<'_>>(lua)?)
}

fn expect_one_argument(stack: &Stack, function: &str) -> Result<(), String> {
    match stack.top() {
        1 => Ok(()),
        _ => Err(format!(
            "bad argument #1 to '{function}' (expected 1 argument)"
        )),
    }
}

pub fn options() -> Options {
    OPTIONS.get()
}

pub fn set_options(options: Options) {
    OPTIONS.set(options);
}

pub fn reset_options() {
    OPTIONS.set(DEFAULTS);
}

fn is_on(arguments: &Arguments<'_>, place: usize, default: bool) -> bool {
    match arguments.get(place) {
        Value::Boolean(is_on) => *is_on,
        Value::String(word) => *word == "on",
        _ => default,
    }
}

fn number_precision(arguments: &Arguments<'_>) -> Returned {
    let options = OPTIONS.get();
    let digits = arguments.integer_or(1, options.digits as i64)? as usize;
    if !(1..=LUA_DIGITS).contains(&digits) {
        return Err(arguments.bad(1, format!("expected integer between 1 and {LUA_DIGITS}")));
    }
    OPTIONS.set(Options { digits, ..options });
    arguments.returns(digits)
}

fn sparse_array(arguments: &Arguments<'_>) -> Returned {
    let old = OPTIONS.get();
    let new = Options {
        converts_sparse: is_on(arguments, 1, old.converts_sparse),
        sparse_ratio: arguments.integer_or(2, old.sparse_ratio)?,
        sparse_safe: arguments.integer_or(3, old.sparse_safe)?,
        ..old
    };
    OPTIONS.set(new);
    arguments.returns((new.converts_sparse, new.sparse_ratio, new.sparse_safe))
}
