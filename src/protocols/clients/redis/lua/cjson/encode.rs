//! `cjson.encode`

use mlua::{Table, Value};

use super::{OPTIONS, Options};
use crate::clients::redis::lua::library::{
    Arguments, DEPTH_MAX, Returned, failure, number_of, step, type_name,
};
use crate::clients::redis::lua::numbers;

pub fn encode(arguments: &Arguments<'_>) -> Returned {
    if arguments.count() != 1 {
        return Err(arguments.bad(1, "expected 1 argument"));
    }
    let mut encoder = Encoder {
        options: OPTIONS.get(),
        out: Vec::new(),
    };
    encoder.value(arguments.get(1), 0)?;
    arguments.returns_text(&encoder.out)
}

fn cannot_serialise(kind: &str, why: &str) -> mlua::Error {
    failure(format!("Cannot serialise {kind}: {why}"))
}

struct Encoder {
    options: Options,
    out: Vec<u8>,
}

impl Encoder {
    fn value(&mut self, value: &Value, depth: usize) -> mlua::Result<()> {
        step(self.out.len())?;
        if let Some(number) = number_of(value) {
            return self.number(number);
        }
        match value {
            Value::Nil | Value::LightUserData(_) => self.out.extend_from_slice(b"null"),
            Value::Boolean(true) => self.out.extend_from_slice(b"true"),
            Value::Boolean(false) => self.out.extend_from_slice(b"false"),
            Value::String(text) => self.string(&text.as_bytes())?,
            Value::Table(_) if depth == DEPTH_MAX => {
                let depth = depth + 1;
                return Err(failure(format!(
                    "Cannot serialise, excessive nesting ({depth})"
                )));
            }
            Value::Table(table) => match self.array_length(table)? {
                0 => self.object(table, depth + 1)?,
                length => self.array(table, length, depth + 1)?,
            },
            _ => return Err(cannot_serialise(type_name(value), "type not supported")),
        }
        Ok(())
    }

    fn number(&mut self, number: f64) -> mlua::Result<()> {
        if !number.is_finite() {
            return Err(cannot_serialise("number", "must not be NaN or Inf"));
        }
        let text = numbers::rounded(number, self.options.digits);
        self.out.extend_from_slice(text.bytes());
        Ok(())
    }

    fn string(&mut self, text: &[u8]) -> mlua::Result<()> {
        self.out.push(b'"');
        for piece in text.chunks(1 << 10) {
            step(self.out.len())?;
            for &byte in piece {
                match byte {
                    b'"' | b'\\' | b'/' => self.out.extend([b'\\', byte]),
                    b'\x08' => self.out.extend_from_slice(b"\\b"),
                    b'\x0c' => self.out.extend_from_slice(b"\\f"),
                    b'\n' => self.out.extend_from_slice(b"\\n"),
                    b'\r' => self.out.extend_from_slice(b"\\r"),
                    b'\t' => self.out.extend_from_slice(b"\\t"),
                    ..b' ' | b'\x7f' => self.out.extend(format!("\\u{byte:04x}").bytes()),
                    _ => self.out.push(byte),
                }
            }
        }
        self.out.push(b'"');
        Ok(())
    }

    /// The last index of a table whose keys are all indexes. 0 for an object.
    fn array_length(&self, table: &Table) -> mlua::Result<i64> {
        let (mut last, mut count) = (0, 0_i64);
        for entry in table.pairs::<Value, Value>() {
            step(0)?;
            match entry?.0 {
                Value::Integer(index @ 1..) => (last, count) = (last.max(index), count + 1),
                _ => return Ok(0),
            }
        }
        let options = self.options;
        let is_sparse = options.sparse_ratio > 0
            && last > count.saturating_mul(options.sparse_ratio)
            && last > options.sparse_safe;
        match (is_sparse, options.converts_sparse) {
            (false, _) => Ok(last),
            (true, true) => Ok(0),
            (true, false) => Err(cannot_serialise("table", "excessively sparse array")),
        }
    }

    fn array(&mut self, table: &Table, length: i64, depth: usize) -> mlua::Result<()> {
        for index in 1..=length {
            self.out.push(if index == 1 { b'[' } else { b',' });
            self.value(&table.raw_get(index)?, depth)?;
        }
        self.out.push(b']');
        Ok(())
    }

    fn object(&mut self, table: &Table, depth: usize) -> mlua::Result<()> {
        self.out.push(b'{');
        for (index, entry) in table.pairs::<Value, Value>().enumerate() {
            let (key, value) = entry?;
            if index > 0 {
                self.out.push(b',');
            }
            match (&key, number_of(&key)) {
                (Value::String(name), _) => self.string(&name.as_bytes())?,
                (_, Some(number)) => {
                    self.out.push(b'"');
                    self.number(number)?;
                    self.out.push(b'"');
                }
                _ => {
                    let why = "table key must be a number or string";
                    return Err(cannot_serialise(type_name(&key), why));
                }
            }
            self.out.push(b':');
            self.value(&value, depth)?;
        }
        self.out.push(b'}');
        Ok(())
    }
}
