//! The edits of one command to a [`Rope`](super::Rope). A patch stands where the new value would, from
//! the command to its draft. It is neither stored nor sent.
//!
//! ```text
//!  size, width of the result │ from, to, name's length or none, value's length, name, value │ …
//! ```
//!
//! The empty patch changes nothing. So a command that only passes on the value it was given, such
//! as EXPIRE, needs to know nothing of ropes.

use std::ops::Range;

use super::packed::Shape;

/// In place of a name's length: the splice adds no element.
const NONE: usize = usize::MAX;

/// Replaces the elements at some indexes by at most one.
#[derive(Debug)]
pub(super) struct Splice<'a> {
    pub removed: Range<usize>,
    /// A name and a value.
    pub new: Option<(&'a [u8], &'a [u8])>,
}

/// The `splices` are in order, and do not overlap.
pub(super) fn encode<'a>(result: Shape, splices: impl Iterator<Item = Splice<'a>>) -> Vec<u8> {
    let mut out = Vec::with_capacity(128);
    push(&mut out, [result.size(), result.width]);
    for Splice { removed, new } in splices {
        let (name, value) = new.unwrap_or_default();
        let name_len = new.map_or(NONE, |_| name.len());
        push(
            &mut out,
            [removed.start, removed.end, name_len, value.len()],
        );
        out.extend_from_slice(name);
        out.extend_from_slice(value);
    }
    out
}

/// The size of the flat value that a patch leads to; `None` if the patch is empty.
pub fn result_size(mut patch: &[u8]) -> Option<usize> {
    take(&mut patch)
}

/// The width of the result's lengths, and the splices; `None` if the patch is empty.
pub(super) fn decode(mut patch: &[u8]) -> Option<(usize, impl Iterator<Item = Splice<'_>>)> {
    let (_size, width) = (take(&mut patch)?, take(&mut patch)?);
    let splices = std::iter::from_fn(move || {
        let removed = take(&mut patch)?..take(&mut patch)?;
        let new = match (take(&mut patch)?, take(&mut patch)?) {
            (NONE, _) => None,
            (name, value) => Some((patch.split_off(..name)?, patch.split_off(..value)?)),
        };
        Some(Splice { removed, new })
    });
    Some((width, splices))
}

fn push<const N: usize>(out: &mut Vec<u8>, numbers: [usize; N]) {
    out.extend_from_slice(numbers.map(usize::to_ne_bytes).as_flattened());
}

fn take(patch: &mut &[u8]) -> Option<usize> {
    let (number, rest) = patch.split_first_chunk()?;
    *patch = rest;
    Some(usize::from_ne_bytes(*number))
}
