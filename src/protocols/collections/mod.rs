//! [Collections](hypercache_service::collections), and how clients see them.

pub mod entry;

pub use entry::Entry;
pub use hypercache_service::collections::*;

use crate::store::Attributes;

/// The type of an item, as Redis names it.
pub fn type_name(attributes: Attributes<'_>, value: &[u8]) -> &'static str {
    match attributes.collection() {
        Some(number) => Kind::of_number(number).map_or("unknown", Kind::name),
        None if Entry::of(value).is_some() => Kind::Hash.name(),
        None => "string",
    }
}

/// How many elements a collection has, or the patch that stands for it. 0 for a string.
pub fn len_of(attributes: Attributes<'_>, value: &[u8]) -> usize {
    let flat = || Collection::parse(Kind::of_number(attributes.collection()?)?, value);
    match attributes.patch(value) {
        Some(head) => head.len,
        None => flat().map_or(0, |collection| collection.len()),
    }
}

/// The name that [`type_name`] returns for the type with this name, in any case.
pub fn known_type(name: &[u8]) -> Option<&'static str> {
    let mut names = Kind::ALL.map(Kind::name).into_iter().chain(["string"]);
    names.find(|known| name.eq_ignore_ascii_case(known.as_bytes()))
}
