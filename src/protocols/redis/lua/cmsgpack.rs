//! The `cmsgpack` library: MessagePack without its binary and extension types.

use mlua::{Lua, MultiValue, Table, Value};

use super::native::{Arguments, DEPTH_MAX, Native, Returned, VALUES_MAX, failure, number_of, step};

/// Tables that are nested more deeply are packed as nil, as in Redis.
const PACKED_DEPTH_MAX: usize = 16;

pub const FUNCTIONS: &[Native] = &[
    ("pack", pack),
    ("unpack", |it| Ok(unpack(it, usize::MAX, 0)?.0)),
    ("unpack_one", |it| unpack_some(it, 1, it.integer_or(2, 0)?)),
    ("unpack_limit", |it| {
        unpack_some(it, it.number(2)? as i64, it.integer_or(3, 0)?)
    }),
];

fn pack(arguments: &Arguments<'_>) -> Returned {
    if arguments.count() == 0 {
        return Err(arguments.bad(0, "MessagePack pack needs input."));
    }
    let mut out = Vec::new();
    for value in &arguments.values {
        pack_value(value, 0, &mut out)?;
    }
    arguments.returns_text(&out)
}

fn pack_value(value: &Value, depth: usize, out: &mut Vec<u8>) -> mlua::Result<()> {
    step(out.len())?;
    match (value, number_of(value)) {
        (_, Some(number)) => pack_number(number, out),
        (Value::Boolean(is_so), _) => out.push(0xc2 + u8::from(*is_so)),
        (Value::String(text), _) => {
            let text = text.as_bytes();
            match text.len() {
                length @ ..32 => out.push(0xa0 + length as u8),
                length @ ..256 => out.extend([0xd9, length as u8]),
                length => pack_length(0xda, length, out),
            }
            out.extend_from_slice(&text);
        }
        (Value::Table(table), _) if depth < PACKED_DEPTH_MAX => pack_table(table, depth + 1, out)?,
        _ => out.push(0xc0),
    }
    Ok(())
}

/// Writes a tag and the last bytes of a number, most significant first.
fn pack_tagged(tag: u8, number: u64, bytes: usize, out: &mut Vec<u8>) {
    out.push(tag);
    out.extend_from_slice(&number.to_be_bytes()[8 - bytes..]);
}

/// Writes a 16-bit length under `tag`, or a 32-bit one under the tag after it.
fn pack_length(tag: u8, length: usize, out: &mut Vec<u8>) {
    match length {
        ..0x1_0000 => pack_tagged(tag, length as u64, 2, out),
        _ => pack_tagged(tag + 1, length as u64, 4, out),
    }
}

fn pack_number(number: f64, out: &mut Vec<u8>) {
    let whole = number as i64;
    if whole as f64 != number || whole == i64::MAX {
        return match f64::from(number as f32) == number {
            true => pack_tagged(0xca, (number as f32).to_bits().into(), 4, out),
            false => pack_tagged(0xcb, number.to_bits(), 8, out),
        };
    }
    let (tag, bytes) = match whole {
        -32..0x80 => return out.push(whole as u8),
        0x80..0x100 => (0xcc, 1),
        0x100..0x1_0000 => (0xcd, 2),
        0x1_0000..0x1_0000_0000 => (0xce, 4),
        0x1_0000_0000.. => (0xcf, 8),
        -0x80..-32 => (0xd0, 1),
        -0x8000..-0x80 => (0xd1, 2),
        -0x8000_0000..-0x8000 => (0xd2, 4),
        _ => (0xd3, 8),
    };
    pack_tagged(tag, whole as u64, bytes, out);
}

fn pack_table(table: &Table, depth: usize, out: &mut Vec<u8>) -> mlua::Result<()> {
    let (mut count, mut last) = (0, 0);
    for entry in table.pairs::<Value, Value>() {
        step(0)?;
        count += 1;
        last = match entry?.0 {
            Value::Integer(index @ 1..) => last.max(index as usize),
            _ => usize::MAX,
        };
    }
    let is_array = last == count;
    let (short_tag, tag) = if is_array { (0x90, 0xdc) } else { (0x80, 0xde) };
    match count {
        ..16 => out.push(short_tag + count as u8),
        _ => pack_length(tag, count, out),
    }
    if is_array {
        return (1..=count).try_for_each(|index| pack_value(&table.raw_get(index)?, depth, out));
    }
    table.pairs::<Value, Value>().try_for_each(|entry| {
        let (key, value) = entry?;
        pack_value(&key, depth, out)?;
        pack_value(&value, depth, out)
    })
}

/// Returns the offset after the values, or -1 at the end, and then the values.
fn unpack_some(arguments: &Arguments<'_>, limit: i64, offset: i64) -> Returned {
    let (Ok(most), Ok(start)) = (usize::try_from(limit), usize::try_from(offset)) else {
        return Err(failure(format!(
            "Invalid request to unpack with offset of {offset} and limit of {limit}."
        )));
    };
    if (most, start) == (0, 0) {
        return Ok(unpack(arguments, usize::MAX, 0)?.0);
    }
    let (mut values, next) = unpack(arguments, most, start)?;
    values.push_front(Value::Number(next.map_or(-1.0, |next| next as f64)));
    Ok(values)
}

/// Unpacks up to `most` values. Also returns the offset of the next one, if there is one.
fn unpack(
    arguments: &Arguments<'_>,
    most: usize,
    offset: usize,
) -> mlua::Result<(MultiValue, Option<usize>)> {
    let text = arguments.text(1)?.as_bytes();
    let length = text.len();
    let rest = text.get(offset..).ok_or_else(|| {
        failure(format!(
            "Start offset {offset} greater than input length {length}."
        ))
    })?;
    let lua = arguments.lua;
    let (mut reader, mut values) = (Reader { lua, rest }, MultiValue::new());
    while !reader.rest.is_empty() && values.len() < most {
        if values.len() == VALUES_MAX {
            return Err(failure(
                "too many return values at once; use unpack_one or unpack_limit instead.",
            ));
        }
        values.push_back(reader.value(0)?);
    }
    let left = reader.rest.len();
    Ok((values, (left > 0).then_some(length - left)))
}

struct Reader<'a> {
    lua: &'a Lua,
    rest: &'a [u8],
}

impl<'a> Reader<'a> {
    fn take(&mut self, bytes: u64) -> mlua::Result<&'a [u8]> {
        let taken = self.rest.split_off(..bytes as usize);
        taken.ok_or_else(|| failure("Missing bytes in input."))
    }

    fn unsigned(&mut self, bytes: u64) -> mlua::Result<u64> {
        let bytes = self.take(bytes)?.iter();
        Ok(bytes.fold(0, |number, &byte| number << 8 | u64::from(byte)))
    }

    fn value(&mut self, depth: usize) -> mlua::Result<Value> {
        step(0)?;
        if depth > DEPTH_MAX {
            return Err(failure("Too many nested data structures in input."));
        }
        let tag = self.unsigned(1)?;
        let length = match tag {
            0x80..=0x9f => tag % 16,
            0xa0..=0xbf => tag % 32,
            0xd9 => self.unsigned(1)?,
            0xda | 0xdc | 0xde => self.unsigned(2)?,
            0xdb | 0xdd | 0xdf => self.unsigned(4)?,
            _ => 0,
        };
        Ok(match tag {
            0x00..=0x7f | 0xe0..=0xff => Value::Number((tag as i8).into()),
            0xc0 => Value::Nil,
            0xc2 | 0xc3 => Value::Boolean(tag == 0xc3),
            0xca => Value::Number(f32::from_bits(self.unsigned(4)? as u32).into()),
            0xcb => Value::Number(f64::from_bits(self.unsigned(8)?)),
            0xcc..=0xcf => Value::Number(self.unsigned(1 << (tag - 0xcc))? as f64),
            0xd0..=0xd3 => {
                let bytes = 1 << (tag - 0xd0);
                let unused_bits = 64 - 8 * bytes;
                let number = ((self.unsigned(bytes)? << unused_bits) as i64) >> unused_bits;
                Value::Number(number as f64)
            }
            0xa0..=0xbf | 0xd9..=0xdb => Value::String(self.lua.create_string(self.take(length)?)?),
            0x90..=0x9f | 0xdc | 0xdd => self.array(length, depth + 1)?,
            0x80..=0x8f | 0xde | 0xdf => self.map(length, depth + 1)?,
            _ => return Err(failure("Bad data format in input.")),
        })
    }

    fn array(&mut self, length: u64, depth: usize) -> mlua::Result<Value> {
        let table = self.lua.create_table()?;
        for index in 1..=length as usize {
            table.raw_seti(index, self.value(depth)?)?;
        }
        Ok(Value::Table(table))
    }

    fn map(&mut self, length: u64, depth: usize) -> mlua::Result<Value> {
        let table = self.lua.create_table()?;
        for _ in 0..length {
            match (self.value(depth)?, self.value(depth)?) {
                (Value::Nil, _) => return Err(failure("table index is nil")),
                (Value::Number(key), _) if key.is_nan() => {
                    return Err(failure("table index is NaN"));
                }
                (key, value) => table.raw_set(key, value)?,
            }
        }
        Ok(Value::Table(table))
    }
}
