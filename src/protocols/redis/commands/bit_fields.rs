//! BITFIELD: integers of any width, at any bit of a string.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use super::bitmaps::bit_offset;
use super::collection::{Replied, integer, is};
use crate::collections::pages::PagedString;
use crate::redis::execution::effect::Edit;
use crate::redis::execution::{Effect, Lookup, Translated};
use crate::redis::parser::Args;
use crate::redis::reply::{Error, push_array, push_integer, push_null};
use crate::redis::time::Moment;

#[derive(Clone, Copy)]
struct Field {
    is_signed: bool,
    /// Both in bits.
    width: usize,
    offset: usize,
}

impl Field {
    /// Parses a type such as `u8`, and an offset that counts in fields if it begins with `#`.
    fn parse(kind: &[u8], offset: &[u8]) -> Result<Self, Error> {
        let sign = kind.split_first();
        let (is_signed, width) = match sign.map(|(sign, width)| (sign, integer(width))) {
            Some((b'i', Ok(width @ 1..=64))) => (true, width as usize),
            Some((b'u', Ok(width @ 1..=63))) => (false, width as usize),
            _ => {
                return Err(Error::new(
                    "Invalid bitfield type. Use something like i16 u8. Note that u64 is not supported but i64 is.",
                ));
            }
        };
        let offset = match offset.strip_prefix(b"#") {
            Some(number) => bit_offset(number, width)?,
            None => bit_offset(offset, 1)?,
        };
        Ok(Self {
            is_signed,
            width,
            offset,
        })
    }

    /// The indexes of the bytes that hold it.
    fn bytes(self) -> RangeInclusive<usize> {
        self.offset / 8..=(self.offset + self.width - 1) / 8
    }

    /// How many bits follow it in its last byte.
    fn shift(self) -> usize {
        8 * (self.bytes().end() + 1) - self.offset - self.width
    }

    /// The numbers that it can hold.
    fn range(self) -> RangeInclusive<i128> {
        let least = -(i128::from(self.is_signed) << (self.width - 1));
        least..=least + (1 << self.width) - 1
    }

    /// The number that the lowest bits of `number` stand for.
    fn wrapped(self, number: i128) -> i128 {
        let least = *self.range().start();
        least + (number - least).rem_euclid(1 << self.width)
    }
}

/// What happens to a number that its field cannot hold.
#[derive(Clone, Copy)]
enum Overflow {
    Wrap,
    Saturate,
    Fail,
}

impl Overflow {
    fn parse(name: &[u8]) -> Result<Self, Error> {
        match name.to_ascii_uppercase().as_slice() {
            b"WRAP" => Ok(Self::Wrap),
            b"SAT" => Ok(Self::Saturate),
            b"FAIL" => Ok(Self::Fail),
            _ => Err(Error::new("Invalid OVERFLOW type specified")),
        }
    }

    fn fit(self, field: Field, number: i128) -> Option<i128> {
        let range = field.range();
        match self {
            Self::Wrap => Some(field.wrapped(number)),
            Self::Saturate => Some(number.clamp(*range.start(), *range.end())),
            Self::Fail => range.contains(&number).then_some(number),
        }
    }
}

#[derive(Clone, Copy)]
enum Operation {
    Get,
    Set(i64, Overflow),
    Add(i64, Overflow),
}

fn operations(args: Args<'_>) -> Result<Vec<(Field, Operation)>, Error> {
    let (mut operations, mut overflow, mut rest) = (Vec::new(), Overflow::Wrap, args.without(2));
    while rest.len() > 0 {
        let name = rest.get(0);
        let mut known = [("OVERFLOW", 2), ("GET", 3), ("SET", 4), ("INCRBY", 4)].into_iter();
        let found = known.find(|&(known, words)| is(name, known) && words <= rest.len());
        let (name, words) = found.ok_or_else(Error::syntax)?;
        if name == "OVERFLOW" {
            overflow = Overflow::parse(rest.get(1))?;
        } else {
            let field = Field::parse(rest.get(1), rest.get(2))?;
            let operation = match name {
                "GET" => Operation::Get,
                "SET" => Operation::Set(integer(rest.get(3))?, overflow),
                _ => Operation::Add(integer(rest.get(3))?, overflow),
            };
            operations.push((field, operation));
        }
        rest = rest.without(words);
    }
    Ok(operations)
}

/// The length that a string needs for the fields that are written; 0 if there are none.
fn written_size(operations: &[(Field, Operation)]) -> usize {
    let writes = (operations.iter()).filter(|(_, it)| !matches!(it, Operation::Get));
    let ends = writes.map(|(field, _)| field.bytes().end() + 1);
    ends.max().unwrap_or(0)
}

/// A string, and the bytes that earlier operations of the request have changed.
struct Fields<'a> {
    string: PagedString<'a>,
    changed: BTreeMap<usize, u8>,
}

impl Fields<'_> {
    /// The bytes that hold a field, as one number.
    fn word(&self, field: Field) -> i128 {
        let (first, last) = field.bytes().into_inner();
        let stored = self.string.read(first..last + 1);
        let byte = |index: usize| self.changed.get(&index).or(stored.get(index - first));
        let bytes = field.bytes().map(|index| byte(index).copied().unwrap_or(0));
        bytes.fold(0, |word, byte| word << 8 | i128::from(byte))
    }

    /// Returns the operation's reply; `None` if it has failed.
    fn apply(&mut self, field: Field, operation: Operation) -> Option<i128> {
        let word = self.word(field);
        let old = field.wrapped(word >> field.shift());
        let (new, reply) = match operation {
            Operation::Get => return Some(old),
            // As in Redis, a negative number is too large for an unsigned field.
            Operation::Set(number, overflow) if !field.is_signed => {
                (overflow.fit(field, number.cast_unsigned().into())?, old)
            }
            Operation::Set(number, overflow) => (overflow.fit(field, number.into())?, old),
            Operation::Add(number, overflow) => {
                let sum = overflow.fit(field, old + i128::from(number))?;
                (sum, sum)
            }
        };
        let flipped = (old ^ new).rem_euclid(1 << field.width) << field.shift();
        if flipped != 0 {
            let bytes = (word ^ flipped).to_le_bytes();
            self.changed.extend(field.bytes().rev().zip(bytes));
        }
        Some(reply)
    }
}

fn run(lookup: &Lookup<'_>, out: &mut Vec<u8>) -> Result<Edit, Error> {
    let operations = operations(lookup.args)?;
    let mut fields = Fields {
        string: lookup.paged_string()?,
        changed: BTreeMap::new(),
    };
    let mut edit = lookup.edit_up_to(written_size(&operations))?;
    push_array(out, operations.len());
    for (field, operation) in operations {
        match fields.apply(field, operation) {
            Some(number) => push_integer(out, number as i64),
            None => push_null(out, lookup.resp),
        }
    }
    for (index, byte) in fields.changed {
        match edit.writes.last_mut() {
            Some((start, bytes)) if *start + bytes.len() == index => bytes.push(byte),
            _ => edit.writes.push((index, vec![byte])),
        }
    }
    Ok(edit)
}

fn read(lookup: &Lookup<'_>, out: &mut Vec<u8>) -> Replied {
    run(lookup, out).map(drop)
}

/// BITFIELD and BITFIELD_RO
pub fn bitfield<'a>(args: Args<'a>, _: &Moment) -> Translated<'a> {
    match written_size(&operations(args)?) {
        0 => Ok(Effect::Queried(read)),
        _ if is(args.get(0), "BITFIELD") => Ok(Effect::Edited(run)),
        _ => Err(Error::new("BITFIELD_RO only supports the GET subcommand")),
    }
}
