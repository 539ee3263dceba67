//! Names an HTTP connection after the `User-Agent` of its last request. A sidecar sends those of several applications on one.
//!
//! Most requests repeat the fields of the one before, so the name is sought only if it is not where it was.

use std::cell::Cell;

use super::Request;
use crate::connected::Profile;
use crate::http;

const NAME_BYTES_MAX: usize = 127;

/// Where the name was in the last head.
#[derive(Clone, Copy, Debug, Default)]
pub struct Place {
    /// The size of the head without its target, modulo 2^16.
    fields_len: u16,
    /// From the beginning of the name to the end of the head.
    from_end: u16,
}

#[inline]
pub fn note(request: &Request<'_>, place: &Cell<Place>, profile: &Profile) {
    let (head, known) = (request.raw_head, place.get());
    let target_len = request.head.path.len() + request.head.query.map_or(0, <[u8]>::len);
    let fields_len = head.len().wrapping_sub(target_len) as u16;
    let there = &head[head.len().saturating_sub(known.from_end.into())..];
    if fields_len != known.fields_len || !there.starts_with(&profile.labels.borrow().name) {
        let from_end = seek(head, profile);
        place.set(Place {
            fields_len,
            from_end,
        });
    }
}

#[inline(never)]
fn seek(head: &[u8], profile: &Profile) -> u16 {
    let [found] = http::fields(head, ["User-Agent"]).unwrap_or_default();
    let found = found.unwrap_or_default();
    found[..found.len().min(NAME_BYTES_MAX)].clone_into(&mut profile.labels.borrow_mut().name);
    let at = found.first().and_then(|first| head.element_offset(first));
    at.map_or(0, |at| (head.len() - at) as u16)
}
