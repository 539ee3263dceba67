//! A whole connection that speaks memcached's binary protocol, to a core with a store.
//!
//! * The same bytes, whole or in any pieces, give the same responses, apart from [which numbers are CAS values](CasRanks).
//! * Every response is a whole packet, and responses come in the order of their requests.
//! * A client that has to log in and has not is told nothing about keys.
//! * What the connection keeps in memory is bounded by the limits, not by the client.
//!
//! Random lengths rarely fit together, so the input is also read as a list of packets' parts.

use std::ops::Range;

use hypercache::memcached::binary::{HEADER_BYTES, REQUEST_MAGIC, RESPONSE_MAGIC};

use super::cuts::Cuts;
use super::memcached::{CasRanks, responses};

/// Where a packet has its CAS value.
const CAS: Range<usize> = 16..HEADER_BYTES;

/// `quit`, `noop`, `version` and the list of SASL mechanisms.
const OPEN_TO_ALL: [u8; 4] = [0x07, 0x0a, 0x0b, 0x20];

/// See the module's comment.
pub fn law(bytes: &[u8]) {
    check(&[&[REQUEST_MAGIC], bytes.get(1..).unwrap_or_default()].concat());
    let sent = check(&framed(bytes));
    let opaques = packets(&sent).into_iter().map(|packet| &packet[12..16]);
    assert!(opaques.is_sorted(), "responses are out of order");
}

/// Checks one connection's bytes, and returns the responses of a core that needs no login.
fn check(bytes: &[u8]) -> Vec<u8> {
    let [open, locked] = [false, true].map(|locked| {
        let whole = ranked(responses(bytes, locked, std::iter::repeat(usize::MAX)));
        for (salt, longest) in [(0, 8), (1, 200)] {
            let pieces = Cuts::of(bytes, salt, longest);
            assert_eq!(ranked(responses(bytes, locked, pieces)), whole);
        }
        whole.0
    });
    let logs_in = bytes.windows(10).any(|part| part == b"\0user\0pass");
    for packet in packets(&locked) {
        let is_refusal = matches!(packet[7], 0x04 | 0x20 | 0x81);
        assert!(logs_in || is_refusal || OPEN_TO_ALL.contains(&packet[1]));
    }
    open
}

/// Replaces each CAS value by its rank.
fn ranked((sent, closed): (Vec<u8>, bool)) -> (Vec<u8>, bool) {
    let mut ranks = CasRanks::default();
    let packets = packets(&sent).into_iter().flat_map(|packet| {
        let cas = u64::from_be_bytes(packet[CAS].try_into().expect("eight bytes"));
        let rank = ranks.of(cas).unwrap_or(cas).to_be_bytes();
        [&packet[..CAS.start], &rank, &packet[CAS.end..]].concat()
    });
    (packets.collect(), closed)
}

/// Splits responses as a client would.
fn packets(mut sent: &[u8]) -> Vec<&[u8]> {
    let mut packets = Vec::new();
    while !sent.is_empty() {
        assert_eq!(sent[0], RESPONSE_MAGIC);
        let key_bytes = usize::from(u16::from_be_bytes([sent[2], sent[3]]));
        let body_bytes = u32::from_be_bytes([sent[8], sent[9], sent[10], sent[11]]) as usize;
        assert!(usize::from(sent[4]) + key_bytes <= body_bytes);
        let (packet, rest) = sent.split_at(HEADER_BYTES + body_bytes);
        packets.push(packet);
        sent = rest;
    }
    packets
}

/// Makes numbered packets. Each takes an opcode, a CAS value and three lengths from `bytes`, one
/// byte each, and then its body.
fn framed(mut bytes: &[u8]) -> Vec<u8> {
    let mut framed = Vec::new();
    let mut opaque = 0_u32;
    while let Some((&[opcode, cas, extras, key, value], rest)) = bytes.split_first_chunk() {
        let body_bytes = u32::from(extras) + u32::from(key) + u32::from(value);
        let Some((body, rest)) = rest.split_at_checked(body_bytes as usize) else {
            break;
        };
        framed.extend([REQUEST_MAGIC, opcode, 0, key, extras, 0, 0, 0]);
        framed.extend(body_bytes.to_be_bytes());
        framed.extend(opaque.to_be_bytes());
        framed.extend(u64::from(cas).to_be_bytes());
        framed.extend(body);
        opaque += 1;
        bytes = rest;
    }
    framed
}
