//! Makes functions of Luau's library read their arguments as Lua 5.1 does. An adapter changes the
//! arguments in place, before Luau's own function gets them.

use std::cell::Cell;
use std::ffi::CStr;

use mlua::{Lua, Table};

use super::native::VALUES_MAX;
use super::stack::{self, Adapter, Item, Stack};

/// Compiled scripts must call these by name. Luau's shortcuts would bypass the adapter of `unpack`,
/// and the saturation of the exponent.
pub const WITHOUT_SHORTCUT: [&str; 2] = ["unpack", "math.ldexp"];

thread_local! {
    static HAS_INPUTS: Cell<bool> = const { Cell::new(false) };
}

/// `has_inputs` is whether the run has a key or an argument.
pub fn begin_run(has_inputs: bool) {
    HAS_INPUTS.set(has_inputs);
}

pub fn install(lua: &Lua) -> mlua::Result<()> {
    let string: Table = lua.globals().get("string")?;
    stack::adapt::<Start>(lua, &string, c"find")?;
    stack::adapt::<Start>(lua, &string, c"match")?;
    stack::adapt::<Replacement>(lua, &string, c"gsub")?;
    stack::adapt::<Range>(lua, &lua.globals(), c"unpack")
}

/// A search that starts beyond the end starts at the end.
struct Start;

impl Adapter for Start {
    fn adapt(stack: &mut Stack) -> Result<(), &'static CStr> {
        if let Some(start) = stack.number(3)
            && let Item::Text(text) = stack.get(1)
        {
            let end = (text.len() + 1) as f64;
            if start > end {
                stack.replace(3, Item::Number(end));
            }
        }
        Ok(())
    }
}

/// In a replacement, `%` may escape any character. Luau allows only digits and `%`.
struct Replacement;

impl Adapter for Replacement {
    fn adapt(stack: &mut Stack) -> Result<(), &'static CStr> {
        let Item::Text(text) = stack.get(3) else {
            return Ok(());
        };
        let is_kept = |escaped: &u8| matches!(escaped, b'%' | b'0'..=b'9');
        if memchr::memchr_iter(b'%', text).all(|at| text.get(at + 1).is_some_and(is_kept)) {
            return Ok(());
        }
        let (mut plain, mut bytes) = (Vec::with_capacity(text.len()), text.iter());
        while let Some(&byte) = bytes.next() {
            // After a last `%`, Lua reads the zero that ends its strings.
            match (byte == b'%').then(|| bytes.next().unwrap_or(&0)) {
                Some(escaped) if is_kept(escaped) => plain.extend([byte, *escaped]),
                Some(escaped) => plain.push(*escaped),
                None => plain.push(byte),
            }
        }
        stack.replace(3, Item::Text(&plain));
        Ok(())
    }
}

/// `unpack` has Lua's limit in a run without keys and arguments. Dramatiq sends such a script, which
/// doubles a table until `unpack` refuses it. Scripts that work on data keep Luau's higher limit.
struct Range;

impl Adapter for Range {
    fn adapt(stack: &mut Stack) -> Result<(), &'static CStr> {
        if HAS_INPUTS.get() || stack.get(1) != Item::Table {
            return Ok(());
        }
        let first = stack.number(2).unwrap_or(1.0);
        let last = stack.number(3).unwrap_or_else(|| stack.length(1) as f64);
        // Lua counts the arguments too.
        match last.trunc() - first.trunc() + 1.0 + f64::from(stack.top()) > VALUES_MAX as f64 {
            true => Err(c"too many results to unpack"),
            false => Ok(()),
        }
    }
}
