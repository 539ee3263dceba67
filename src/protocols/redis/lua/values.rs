//! Converts the replies of commands to Lua values, and a script's result to a reply, by the rules of
//! Redis.

use std::ffi::{CStr, c_int};

use super::room;
use super::stack::{Item, Stack};
use super::{Host, meter, numbers};
use crate::redis::parser::integer;
use crate::redis::reply::{
    Error, Resp, push_array, push_bulk, push_integer, push_length, push_map, push_null,
};

/// How deeply the tables in a result may be nested. This also ends one that contains itself.
const DEPTH_MAX: usize = 100;

/// What a value adds to a reply at least.
const VALUE_BYTES: usize = 4;

/// Pushes the first reply in `rest` as a Lua value, and advances past it.
pub fn push_reply(stack: &mut Stack, rest: &mut &[u8]) {
    let end = memchr::memchr(b'\r', rest).unwrap_or(rest.len());
    let (kind, line) = (rest.first().copied(), rest.get(1..end).unwrap_or_default());
    *rest = rest.get(end + 2..).unwrap_or_default();
    let length = || usize::try_from(integer(line).ok()?).ok();
    let number = || std::str::from_utf8(line).ok()?.parse().ok();
    let number = || number().map_or(Item::Nil, Item::Number);
    match kind.unwrap_or(b'_') {
        b':' => stack.push(number()),
        b'$' | b'*' if line == b"-1" => stack.push(Item::Boolean(false)),
        b'$' => {
            let length = length().unwrap_or(0);
            stack.push(Item::Text(rest.get(..length).unwrap_or_default()));
            *rest = rest.get(length + 2..).unwrap_or_default();
        }
        b'*' => {
            let length = length().unwrap_or(0);
            let list = stack.push_list(length);
            for index in (1..).take(length) {
                push_reply(stack, rest);
                stack.set_index(list, index);
            }
        }
        b'+' => push_tagged(stack, b"ok", |stack| stack.push(Item::Text(line))),
        b'-' => push_tagged(stack, b"err", |stack| stack.push(Item::Text(line))),
        b',' => push_tagged(stack, b"double", |stack| stack.push(number())),
        b'#' => stack.push(Item::Boolean(line == b"t")),
        b'%' => push_tagged(stack, b"map", |stack| {
            push_entries(stack, length().unwrap_or(0), rest, push_reply);
        }),
        b'~' => push_tagged(stack, b"set", |stack| {
            let is_member = |stack: &mut Stack, _: &mut &[u8]| stack.push(Item::Boolean(true));
            push_entries(stack, length().unwrap_or(0), rest, is_member);
        }),
        _ => stack.push(Item::Nil),
    }
}

/// Pushes a table with one field.
fn push_tagged(stack: &mut Stack, name: &[u8], push_value: impl FnOnce(&mut Stack)) {
    stack.push(Item::Table);
    let table = stack.top();
    stack.push(Item::Text(name));
    push_value(stack);
    stack.set_entry(table);
}

fn push_entries(
    stack: &mut Stack,
    count: usize,
    rest: &mut &[u8],
    push_value: fn(&mut Stack, &mut &[u8]),
) {
    stack.push(Item::Table);
    let table = stack.top();
    for _ in 0..count {
        push_reply(stack, rest);
        push_value(stack, rest);
        stack.set_entry(table);
    }
}

/// Writes a script's result.
pub struct Writer<'a> {
    pub host: &'a mut dyn Host,
    /// The client's protocol version.
    pub resp: Resp,
    /// The version that the script chose with `redis.setresp`.
    pub script_resp: Resp,
    pub out: &'a mut Vec<u8>,
}

impl Writer<'_> {
    /// Writes the value in `slot`.
    ///
    /// # Errors
    ///
    /// If the reply exceeds a limit.
    pub fn value(&mut self, stack: &mut Stack, slot: c_int, depth: usize) -> Result<(), Error> {
        if !meter::step() || depth > DEPTH_MAX {
            return Err(Error::new("reached lua stack limit"));
        }
        self.host.charge(VALUE_BYTES)?;
        match (stack.get(slot), self.script_resp, self.resp) {
            (Item::Text(text), ..) => self.bulk(text)?,
            // This drops the fraction.
            (Item::Number(number), ..) => push_integer(self.out, number as i64),
            (Item::Boolean(is_so), Resp::V3, Resp::V3) => {
                self.line(b'#', if is_so { b"t" } else { b"f" })?;
            }
            (Item::Boolean(is_so), Resp::V3, _) => push_integer(self.out, is_so.into()),
            (Item::Boolean(true), ..) => push_integer(self.out, 1),
            (Item::Table, ..) => {
                let top = stack.top();
                if !self.tagged(stack, slot, depth)? {
                    self.list(stack, slot, depth)?;
                }
                stack.truncate(top);
            }
            _ => push_null(self.out, self.resp),
        }
        Ok(())
    }

    fn charge(&mut self, text: &[u8]) -> Result<(), Error> {
        self.host.charge(text.len())?;
        match room::admits(self.out.len() + text.len()) {
            true => Ok(()),
            false => Err(meter::out_of_memory()),
        }
    }

    fn bulk(&mut self, text: &[u8]) -> Result<(), Error> {
        self.charge(text)?;
        push_bulk(self.out, text);
        Ok(())
    }

    fn line(&mut self, kind: u8, text: &[u8]) -> Result<(), Error> {
        self.charge(text)?;
        self.out.push(kind);
        // A line end would end the reply early.
        let on_one_line = |&byte| {
            if matches!(byte, b'\r' | b'\n') {
                b' '
            } else {
                byte
            }
        };
        self.out.extend(text.iter().map(on_one_line));
        self.out.extend_from_slice(b"\r\n");
        Ok(())
    }

    /// Writes a table whose field names a type of reply. Returns whether it is one.
    fn tagged(&mut self, stack: &mut Stack, table: c_int, depth: usize) -> Result<bool, Error> {
        const TAGS: [&CStr; 7] = [
            c"err",
            c"ok",
            c"double",
            c"big_number",
            c"verbatim_string",
            c"map",
            c"set",
        ];
        let field = stack.top() + 1;
        for tag in TAGS {
            match (tag.to_bytes(), stack.push_field(table, tag), self.resp) {
                (b"err", Item::Text(text), _) => self.line(b'-', text)?,
                (b"ok", Item::Text(text), _) => self.line(b'+', text)?,
                (b"double", Item::Number(number), Resp::V3) => {
                    self.line(b',', numbers::exact(number).bytes())?;
                }
                (b"double", Item::Number(number), _) => {
                    self.bulk(numbers::exact(number).bytes())?
                }
                (b"big_number", Item::Text(text), Resp::V3) => self.line(b'(', text)?,
                (b"big_number", Item::Text(text), _) => self.bulk(text)?,
                (b"verbatim_string", Item::Table, _) => return self.verbatim(stack, field),
                (b"map", Item::Table, _) => self.entries(stack, field, true, depth)?,
                (b"set", Item::Table, _) => self.entries(stack, field, false, depth)?,
                _ => {
                    stack.truncate(field - 1);
                    continue;
                }
            }
            return Ok(true);
        }
        Ok(false)
    }

    fn verbatim(&mut self, stack: &mut Stack, table: c_int) -> Result<bool, Error> {
        stack.push_field(table, c"format");
        stack.push_field(table, c"string");
        let (Item::Text(format), Item::Text(text)) = (stack.get(table + 1), stack.get(table + 2))
        else {
            return Ok(false);
        };
        if self.resp == Resp::V2 {
            return self.bulk(text).map(|()| true);
        }
        self.host.charge(text.len())?;
        push_length(self.out, b'=', text.len() + 4);
        self.out.extend(format.iter().chain(b"   ").take(3));
        self.out.push(b':');
        self.out.extend_from_slice(text);
        self.out.extend_from_slice(b"\r\n");
        Ok(true)
    }

    /// Writes the elements before the first nil.
    fn list(&mut self, stack: &mut Stack, table: c_int, depth: usize) -> Result<(), Error> {
        let (start, top) = (self.out.len(), stack.top());
        let mut length = 0;
        while stack.push_index(table, length + 1) != Item::Nil {
            self.value(stack, top + 1, depth + 1)?;
            stack.truncate(top);
            length += 1;
        }
        self.put_header(start, |out| push_array(out, length as usize));
        Ok(())
    }

    /// Writes a table as a map, or its keys as a set.
    fn entries(
        &mut self,
        stack: &mut Stack,
        table: c_int,
        is_map: bool,
        depth: usize,
    ) -> Result<(), Error> {
        let (start, top, resp) = (self.out.len(), stack.top(), self.resp);
        let (mut cursor, mut count) = (0, 0);
        while let Some(next) = stack.push_entry(table, cursor) {
            self.value(stack, top + 1, depth + 1)?;
            if is_map {
                self.value(stack, top + 2, depth + 1)?;
            }
            stack.truncate(top);
            (cursor, count) = (next, count + 1);
        }
        self.put_header(start, |out| match (is_map, resp) {
            (true, _) => push_map(out, count, resp),
            (false, Resp::V2) => push_array(out, count),
            (false, Resp::V3) => push_length(out, b'~', count),
        });
        Ok(())
    }

    /// Puts a header before the elements that begin at `start`.
    fn put_header(&mut self, start: usize, write: impl FnOnce(&mut Vec<u8>)) {
        let end = self.out.len();
        write(self.out);
        let header_bytes = self.out.len() - end;
        self.out[start..].rotate_right(header_bytes);
    }
}
