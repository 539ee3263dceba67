//! What the library functions in Rust share: their arguments, results, errors and limits.

use mlua::{IntoLuaMulti, Lua, LuaString, MultiValue, Value};

use super::meter;

/// How many values a library function takes or returns. Lua 5.1 has the same limit.
pub const VALUES_MAX: usize = 8000;

/// How deeply the values that a library decodes or encodes may be nested.
pub const DEPTH_MAX: usize = 100;

/// The result of a library function. An error from [`failure`] is raised in the script.
pub type Returned = mlua::Result<MultiValue>;

/// A library function, and its name.
pub type Native = (&'static str, fn(&Arguments<'_>) -> Returned);

/// An error that the script can catch.
pub fn failure(message: impl std::fmt::Display) -> mlua::Error {
    mlua::Error::runtime(message)
}

/// [`meter::step_after`] for a [`Native`].
pub fn step(bytes: usize) -> mlua::Result<()> {
    meter::step_after(bytes).map_err(failure)
}

/// The value of a number. mlua has a variant of its own for whole ones.
pub fn number_of(value: &Value) -> Option<f64> {
    match *value {
        Value::Integer(number) => Some(number as f64),
        Value::Number(number) => Some(number),
        _ => None,
    }
}

/// What `type` returns.
pub fn type_name(value: &Value) -> &'static str {
    match value {
        Value::Integer(_) => "number",
        Value::LightUserData(_) => "userdata",
        _ => value.type_name(),
    }
}

/// The arguments of a library function. They count from 1.
pub struct Arguments<'a> {
    pub lua: &'a Lua,
    pub name: &'static str,
    pub values: MultiValue,
}

impl Arguments<'_> {
    pub fn count(&self) -> usize {
        self.values.len()
    }

    pub fn get(&self, place: usize) -> &Value {
        self.values.get(place - 1).unwrap_or(&Value::Nil)
    }

    /// The error for an argument, in the words of Lua.
    pub fn bad(&self, place: usize, why: impl std::fmt::Display) -> mlua::Error {
        failure(format!("bad argument #{place} to '{}' ({why})", self.name))
    }

    fn expected(&self, place: usize, kind: &str) -> mlua::Error {
        let given = self.values.get(place - 1).map_or("no value", type_name);
        self.bad(place, format!("{kind} expected, got {given}"))
    }

    /// A number, or a string that holds one.
    pub fn number(&self, place: usize) -> mlua::Result<f64> {
        let number = self.lua.coerce_number(self.get(place).clone())?;
        number.ok_or_else(|| self.expected(place, "number"))
    }

    /// An optional whole number.
    pub fn integer_or(&self, place: usize, default: i64) -> mlua::Result<i64> {
        match self.get(place) {
            Value::Nil => Ok(default),
            _ => Ok(self.number(place)? as i64),
        }
    }

    /// A string, or a number as one.
    pub fn text(&self, place: usize) -> mlua::Result<LuaString> {
        let text = self.lua.coerce_string(self.get(place).clone())?;
        text.ok_or_else(|| self.expected(place, "string"))
    }

    pub fn returns(&self, results: impl IntoLuaMulti) -> Returned {
        results.into_lua_multi(self.lua)
    }

    pub fn returns_text(&self, text: &[u8]) -> Returned {
        self.returns(self.lua.create_string(text)?)
    }
}
