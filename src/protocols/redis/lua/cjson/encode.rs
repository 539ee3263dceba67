//! `cjson.encode`

use std::ffi::c_int;

use super::{OPTIONS, Options, expect_one_argument};
use crate::redis::lua::meter::step_after;
use crate::redis::lua::native::DEPTH_MAX;
use crate::redis::lua::numbers;
use crate::redis::lua::stack::{Converter, Item, Stack};

/// How much of a string is one step.
const PIECE_BYTES: usize = 1 << 10;

pub struct Encoder {
    options: Options,
    out: Vec<u8>,
}

impl Converter for Encoder {
    fn convert(stack: &mut Stack) -> Result<(), String> {
        expect_one_argument(stack, "encode")?;
        let mut encoder = Self {
            options: OPTIONS.get(),
            out: Vec::new(),
        };
        encoder.value(stack, 1, 0)?;
        stack.push(Item::Text(&encoder.out));
        Ok(())
    }
}

#[cold]
fn cannot_serialise(kind: &str, why: &str) -> String {
    format!("Cannot serialise {kind}: {why}")
}

impl Encoder {
    /// Writes the value in `slot`, which is the last one.
    fn value(&mut self, stack: &mut Stack, slot: c_int, depth: usize) -> Result<(), String> {
        step_after(self.out.len())?;
        match stack.get(slot) {
            Item::Nil | Item::Null => self.out.extend_from_slice(b"null"),
            Item::Boolean(true) => self.out.extend_from_slice(b"true"),
            Item::Boolean(false) => self.out.extend_from_slice(b"false"),
            Item::Number(number) => self.number(number)?,
            Item::Text(text) => self.string(text)?,
            Item::Table if depth == DEPTH_MAX => {
                let depth = depth + 1;
                return Err(format!("Cannot serialise, excessive nesting ({depth})"));
            }
            Item::Table => match self.array_length(stack, slot)? {
                0 => self.object(stack, slot, depth + 1)?,
                length => self.array(stack, slot, length, depth + 1)?,
            },
            Item::Other => {
                return Err(cannot_serialise(
                    stack.type_name(slot),
                    "type not supported",
                ));
            }
        }
        Ok(())
    }

    fn number(&mut self, number: f64) -> Result<(), String> {
        if !number.is_finite() {
            return Err(cannot_serialise("number", "must not be NaN or Inf"));
        }
        let text = numbers::rounded(number, self.options.digits);
        self.out.extend_from_slice(text.bytes());
        Ok(())
    }

    fn string(&mut self, text: &[u8]) -> Result<(), String> {
        self.out.push(b'"');
        for piece in text.chunks(PIECE_BYTES) {
            step_after(self.out.len())?;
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
    fn array_length(&self, stack: &mut Stack, table: c_int) -> Result<i64, String> {
        let (mut last, mut count, mut cursor) = (0, 0_i64, 0);
        while let Some(next) = stack.push_entry(table, cursor) {
            step_after(0)?;
            let index = match stack.get(table + 1) {
                Item::Number(key) if key >= 1.0 && key as i64 as f64 == key => Some(key as i64),
                _ => None,
            };
            stack.truncate(table);
            let Some(index) = index else { return Ok(0) };
            (last, count, cursor) = (last.max(index), count + 1, next);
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

    fn array(
        &mut self,
        stack: &mut Stack,
        table: c_int,
        length: i64,
        depth: usize,
    ) -> Result<(), String> {
        // The text of a longer one exceeds the memory limit first.
        for index in 1..=length.try_into().unwrap_or(c_int::MAX) {
            self.out.push(if index == 1 { b'[' } else { b',' });
            stack.push_index(table, index);
            self.value(stack, table + 1, depth)?;
            stack.truncate(table);
        }
        self.out.push(b']');
        Ok(())
    }

    fn object(&mut self, stack: &mut Stack, table: c_int, depth: usize) -> Result<(), String> {
        self.out.push(b'{');
        let (key, value, mut cursor) = (table + 1, table + 2, 0);
        while let Some(next) = stack.push_entry(table, cursor) {
            if cursor > 0 {
                self.out.push(b',');
            }
            match stack.get(key) {
                Item::Text(name) => self.string(name)?,
                Item::Number(number) => {
                    self.out.push(b'"');
                    self.number(number)?;
                    self.out.push(b'"');
                }
                _ => {
                    let why = "table key must be a number or string";
                    return Err(cannot_serialise(stack.type_name(key), why));
                }
            }
            self.out.push(b':');
            self.value(stack, value, depth)?;
            stack.truncate(table);
            cursor = next;
        }
        self.out.push(b'}');
        Ok(())
    }
}
