//! Predicts the keys of a script that walks a list of names.
//!
//! A run takes an unknown key for missing. If the script fails on that, each run would find only one key.

use super::read_set::Name;
use crate::redis::parser::{Parsed, Parser};

/// If `key` is made of an element of the array `reply`: the keys that the next elements make.
pub fn following(key: &[u8], reply: &[u8], count: usize) -> Vec<Name> {
    // An array of strings has the form of a request.
    let mut parser = Parser::default();
    let Ok(Parsed::Whole(_)) = parser.parse(reply, reply.len()) else {
        return Vec::new();
    };
    let elements = parser.args(reply);
    let find = |(index, element): (usize, &[u8])| {
        let start = key
            .windows(element.len().max(1))
            .rposition(|it| it == element)?;
        Some((element.len(), start, index))
    };
    let Some((len, start, index)) = elements.from(0).enumerate().filter_map(find).max() else {
        return Vec::new();
    };
    let name = |element: &[u8]| {
        [&key[..start], element, &key[start + len..]]
            .concat()
            .into()
    };
    elements.from(index + 1).take(count).map(name).collect()
}
