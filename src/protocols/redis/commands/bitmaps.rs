//! Commands on the bits of a string. Bit 0 is the highest bit of the first byte.

use std::borrow::Cow;
use std::ops::Range;

use super::collection::{Replied, count_reply, either, integer, is, push_count};
use crate::commands::change::Made;
use crate::commands::{Event, Events};
use crate::redis::execution::effect::Edit;
use crate::redis::execution::procedure::{Keys, Running};
use crate::redis::execution::{Effect, Lookup, Translated};
use crate::redis::parser::Args;
use crate::redis::reply::{Error, push_integer};
use crate::redis::time::Moment;

/// Redis's longest string has so many bits.
const BITS_MAX: i64 = 1 << 32;

/// Parses the offset of a bit, which counts in steps of `width` bits.
pub(super) fn bit_offset(text: &[u8], width: usize) -> Result<usize, Error> {
    let offset = integer(text).ok();
    let offset = offset.and_then(|it| it.checked_mul(width as i64));
    let offset = offset.filter(|it| (0..BITS_MAX).contains(it));
    (offset.map(|it| it as usize))
        .ok_or_else(|| Error::new("bit offset is not an integer or out of range"))
}

fn mask_of(offset: usize) -> u8 {
    0x80 >> (offset % 8)
}

/// The byte that has a bit. A string reads as zeros beyond its end.
fn byte_with(lookup: &Lookup<'_>, offset: usize) -> Result<u8, Error> {
    let bytes = lookup.paged_string()?.read(offset / 8..offset / 8 + 1);
    Ok(bytes.first().copied().unwrap_or(0))
}

/// GETBIT
pub fn getbit(lookup: &Lookup<'_>, out: &mut Vec<u8>) -> Replied {
    let offset = bit_offset(lookup.args.get(2), 1)?;
    let is_set = byte_with(lookup, offset)? & mask_of(offset) != 0;
    push_integer(out, is_set.into());
    Ok(())
}

/// SETBIT
pub fn setbit<'a>(_: Args<'a>, _: &Moment) -> Translated<'a> {
    Ok(Effect::Edited(set_bit))
}

fn set_bit(lookup: &Lookup<'_>, out: &mut Vec<u8>) -> Result<Edit, Error> {
    let offset = bit_offset(lookup.args.get(2), 1)?;
    let is_set = either(lookup.args.get(3), ["0", "1"])
        .map_err(|_| Error::new("bit is not an integer or out of range"))?;
    let (byte, mask) = (byte_with(lookup, offset)?, mask_of(offset));
    let mut edit = lookup.edit_up_to(offset / 8 + 1)?;
    let was_set = byte & mask != 0;
    if was_set != is_set {
        edit.writes.push((offset / 8, vec![byte ^ mask]));
    }
    push_integer(out, was_set.into());
    Ok(edit)
}

/// The range of BITCOUNT and BITPOS. Both ends are included, and negative ones count from the back.
#[derive(Clone, Copy)]
struct BitRange {
    first: i64,
    last: Option<i64>,
    in_bits: bool,
}

impl BitRange {
    fn parse(args: Args<'_>) -> Result<Self, Error> {
        if args.len() > 3 {
            return Err(Error::syntax());
        }
        let given = |index| args.from(index).next();
        Ok(Self {
            first: given(0).map_or(Ok(0), integer)?,
            // Redis checks the unit before the end.
            in_bits: given(2).map_or(Ok(false), |unit| either(unit, ["BYTE", "BIT"]))?,
            last: given(1).map(integer).transpose()?,
        })
    }

    /// The bits that it covers of a string of so many bytes.
    fn bits(self, bytes: usize) -> Range<usize> {
        let unit = if self.in_bits { 1 } else { 8 };
        let length = (8 * bytes / unit) as i64;
        let place = |at: i64| if at < 0 { (length + at).max(0) } else { at };
        let end = place(self.last.unwrap_or(-1)).min(length - 1) + 1;
        place(self.first).min(end) as usize * unit..end as usize * unit
    }
}

/// The bytes that hold a range of bits.
fn bytes_with(bits: &Range<usize>) -> Range<usize> {
    bits.start / 8..bits.end.div_ceil(8)
}

/// The bits of the byte at `index` that lie within a range.
fn mask_within(bits: &Range<usize>, index: usize) -> u8 {
    let from = |offset: usize| (0xff_u32 >> offset.saturating_sub(8 * index).min(8)) as u8;
    from(bits.start) & !from(bits.end)
}

fn count_ones(bytes: &[u8]) -> usize {
    let (words, rest) = bytes.as_chunks();
    let in_words = words.iter().map(|it| u64::from_ne_bytes(*it).count_ones());
    let counts = in_words.chain(rest.iter().map(|byte| byte.count_ones()));
    counts.map(|count| count as usize).sum()
}

/// BITCOUNT
pub fn bitcount(lookup: &Lookup<'_>, out: &mut Vec<u8>) -> Replied {
    let range = BitRange::parse(lookup.args.without(2))?;
    let string = lookup.paged_string()?;
    let bits = range.bits(string.size());
    // As in GETRANGE, two places before the start do not both mean the first.
    let is_reversed = range.first < 0 && range.last.is_some_and(|last| last < range.first);
    if bits.is_empty() || is_reversed {
        push_count(out, 0);
        return Ok(());
    }
    let places = bytes_with(&bits);
    let bytes = string.read(places.clone());
    let outside = |at: usize| count_ones(&[bytes[at] & !mask_within(&bits, places.start + at)]);
    let last = bytes.len() - 1;
    let excess = outside(0) + if last > 0 { outside(last) } else { 0 };
    push_count(out, count_ones(&bytes) - excess);
    Ok(())
}

/// BITPOS
pub fn bitpos(lookup: &Lookup<'_>, out: &mut Vec<u8>) -> Replied {
    let args = lookup.args;
    let is_set = match integer(args.get(2))? {
        bit @ (0 | 1) => bit == 1,
        _ => return Err(Error::new("The bit argument must be 1 or 0.")),
    };
    let range = BitRange::parse(args.without(3))?;
    let string = lookup.paged_string()?;
    let bits = range.bits(string.size());
    let (places, others) = (bytes_with(&bits), if is_set { 0 } else { 0xff });
    let bytes = string.read(places.clone());
    let candidates = places.zip(&*bytes).filter(|(_, byte)| **byte != others);
    let found = candidates
        .map(|(index, byte)| (index, (byte ^ others) & mask_within(&bits, index)))
        .find(|(_, sought)| *sought != 0);
    // Without an end, the zeros beyond the string count.
    let has_zeros_beyond = lookup.present.is_none() || range.last.is_none() && !bits.is_empty();
    let position = match found {
        Some((index, sought)) => 8 * index as i64 + i64::from(sought.leading_zeros()),
        None if !is_set && has_zeros_beyond => bits.end as i64,
        None => -1,
    };
    push_integer(out, position);
    Ok(())
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Operator {
    And,
    Or,
    Xor,
    Not,
}

impl Operator {
    fn parse(name: &[u8]) -> Result<Self, Error> {
        let all = [Self::And, Self::Or, Self::Xor, Self::Not];
        let mut named = all.into_iter().zip(["AND", "OR", "XOR", "NOT"]);
        let found = named.find(|(_, known)| is(name, known));
        Ok(found.ok_or_else(Error::syntax)?.0)
    }

    /// Adds a string to the `result` of those before it. Shorter ones count as padded with zeros.
    fn apply(self, result: &mut Option<Vec<u8>>, string: &[u8]) {
        let starts_set = matches!(self, Self::And | Self::Not);
        let result =
            result.get_or_insert_with(|| vec![if starts_set { 0xff } else { 0 }; string.len()]);
        result.resize(result.len().max(string.len()), 0);
        let (covered, beyond) = result.split_at_mut(string.len());
        let pairs = covered.iter_mut().zip(string);
        match self {
            Self::And => {
                pairs.for_each(|(byte, other)| *byte &= other);
                beyond.fill(0);
            }
            Self::Or => pairs.for_each(|(byte, other)| *byte |= other),
            Self::Xor | Self::Not => pairs.for_each(|(byte, other)| *byte ^= other),
        }
    }
}

/// BITOP
pub fn bitop(mut keys: Keys<'_>) -> Running<'_> {
    Box::pin(async move {
        let args = keys.args();
        let operator = Operator::parse(args.get(1))?;
        if operator == Operator::Not && args.len() > 4 {
            return Err(Error::new(
                "BITOP NOT must be called with a single source key.",
            ));
        }
        let mut of_others = None;
        keys.read_each(3, &mut |key, present| {
            match present {
                _ if key == args.get(2) => {}
                Some(it) if it.attributes.is_collection() => return Err(Error::wrong_type()),
                _ => operator.apply(&mut of_others, present.map_or(&[], |it| it.value)),
            }
            Ok(())
        })
        .await?;
        let combine = move |lookup: &Lookup<'_>| {
            let mut result = of_others.clone();
            // The destination counts as it is when it is written, or a write in between would be lost.
            for _ in lookup.args.from(3).filter(|&key| key == lookup.args.get(2)) {
                operator.apply(&mut result, lookup.string()?.unwrap_or_default());
            }
            let result = result.unwrap_or_default();
            let reply = count_reply(result.len());
            let value: Option<Cow<'_, [u8]>> = (!result.is_empty()).then(|| result.into());
            let is_write = value.is_some() || lookup.present.is_some();
            let made = Made {
                events: Events::of(value.is_none().then_some(Event::Del)),
                value,
                ..Made::default()
            };
            Ok((is_write.then_some(made), reply))
        };
        keys.change(2, combine).await
    })
}
