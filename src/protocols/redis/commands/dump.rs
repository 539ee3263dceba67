//! DUMP, in the plain encodings of Redis's snapshots. Every Redis since 5.0 and every Valkey reads them.
//!
//! ```text
//! dump     type u8, value, version u16, CRC-64 of all before it u64
//! value    a string; or a length, and then each element's strings, with a score as an f64
//! string   a length, the bytes
//! length   00nnnnnn, or 01nnnnnn nnnnnnnn, or 0x80 and a u32; these are big-endian
//! ```

use super::collection::{Replied, check_reply_size, open_key};
use super::hashes::{entry, with_hash};
use crate::collections::{Collection, Kind};
use crate::redis::execution::Lookup;
use crate::redis::reply::{Error, push_bulk, push_null};

const VERSION: u16 = 9;
const STRING: u8 = 0;

/// The Jones polynomial, reflected.
const POLYNOMIAL: u64 = 0x95ac_9329_ac4b_c9b5;

/// The checksum of each byte.
static CHECKSUMS: [u64; 256] = {
    let (mut all, mut step) = ([0; 256], 0);
    while step < 256 * 8 {
        let byte = step / 8;
        let sum = if step % 8 == 0 {
            byte as u64
        } else {
            all[byte]
        };
        all[byte] = (sum >> 1) ^ ((sum & 1) * POLYNOMIAL);
        step += 1;
    }
    all
};

fn crc64(bytes: &[u8]) -> u64 {
    let add = |sum: u64, byte: &u8| CHECKSUMS[usize::from(sum as u8 ^ byte)] ^ (sum >> 8);
    bytes.iter().fold(0, add)
}

fn put_length(out: &mut Vec<u8>, length: usize) {
    match length {
        ..0x40 => out.push(length as u8),
        0x40..0x4000 => out.extend((0x4000 | length as u16).to_be_bytes()),
        _ => {
            out.push(0x80);
            out.extend((length as u32).to_be_bytes());
        }
    }
}

fn put_string(out: &mut Vec<u8>, bytes: &[u8]) {
    put_length(out, bytes.len());
    out.extend_from_slice(bytes);
}

fn put_collection(out: &mut Vec<u8>, collection: Collection<'_>) {
    let kind = collection.kind();
    out.push(match kind {
        Kind::List => 1,
        Kind::Set => 2,
        Kind::Hash => 4,
        Kind::SortedSet => 5,
    });
    put_length(out, collection.len());
    for element in collection.iter() {
        put_string(out, element.name);
        match kind {
            Kind::Hash => put_string(out, element.value),
            Kind::SortedSet => out.extend(element.score().to_le_bytes()),
            Kind::List | Kind::Set => {}
        }
    }
}

fn put_end(dump: &mut Vec<u8>) {
    dump.extend(VERSION.to_le_bytes());
    let checksum = crc64(dump);
    dump.extend(checksum.to_le_bytes());
}

/// What RESTORE takes to store this collection.
pub fn dump_of(collection: Collection<'_>) -> Vec<u8> {
    let mut dump = Vec::new();
    put_collection(&mut dump, collection);
    put_end(&mut dump);
    dump
}

/// DUMP
pub fn dump(lookup: &Lookup<'_>, out: &mut Vec<u8>) -> Replied {
    let Some(present) = lookup.present else {
        push_null(out, lookup.resp);
        return Ok(());
    };
    // A dump may have shorter lengths than the stored value.
    check_reply_size(present.rope.map_or(0, |rope| rope.whole().bytes()))?;
    let mut dump = Vec::with_capacity(present.size() + 16);
    match present.attributes.collection() {
        Some(number) => {
            let kind = Kind::of_number(number).ok_or_else(Error::wrong_type)?;
            put_collection(&mut dump, open_key(lookup, kind)?);
        }
        None if entry(lookup).is_some() => with_hash(lookup, |hash| {
            put_collection(&mut dump, hash);
            Ok(())
        })?,
        None => {
            dump.push(STRING);
            put_string(&mut dump, present.value);
        }
    }
    put_end(&mut dump);
    out.reserve(dump.len() + 16);
    push_bulk(out, &dump);
    Ok(())
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_checksum_is_the_crc_64_of_redis() {
        assert_eq!(super::crc64(b"123456789"), 0xe9c6_d914_c4b8_d9ca);
    }
}
