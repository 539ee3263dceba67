use proptest::prelude::*;

use super::codec::*;
use super::operation::{COMPARE_MANY, WRITE};
use super::*;
use crate::clock::{Origin, UnixMs, Version};
use crate::cluster::view::Configuration;
use crate::commands::lease::{LeaseAsk, LeaseToken, Refresh};
use crate::hash::CoreCount;
use crate::hash::{KeyHash, PartitionId};
use crate::store::{Age, Attributes, Digest, Heat, Tiers};
use crate::store::{POSITIONS_PER_PARTITION, Span};

fn op<'a>(
    key: &'a [u8],
    value: Option<&'a [u8]>,
    seed: u64,
    expires: bool,
    digests: PartitionDigests<'a>,
) -> PeerOp<'a> {
    let partition = PartitionId::new(seed as usize % 4096).unwrap();
    let write = WriteOp {
        key,
        version: Version::new(seed >> 11).unwrap(),
        origin: Origin(seed as u32),
        value,
        attributes: match (value, seed % 3) {
            (Some(_), 0) => Attributes::of(&key[..key.len() / 2]),
            _ => Attributes::NONE,
        },
        expires_at: (expires || value.is_none()).then_some(UnixMs(seed)),
        heat: Heat::from_bits(seed as u8),
    };
    let offsets = 0..POSITIONS_PER_PARTITION >> (seed % 3);
    let span = Span::new(partition, offsets).unwrap();
    match seed % 22 {
        21 => PeerOp::Chosen(Entries(b"key hash\x01\0\0\0\0\0\0\0\x02\0\0\0")),
        20 => PeerOp::Standing {
            owner: crate::cluster::membership::ProcessId(seed),
        },
        19 => PeerOp::Tour(TourOp {
            key,
            lap: Lap {
                number: seed,
                stop: 1,
                unwritten_laps: seed as u8,
                ballot: write.version,
            },
            has_ended: expires,
            route: &[7; 27],
        }),
        18 => PeerOp::Inquire(InquireOp {
            configuration: Configuration(seed),
            key,
            write: (write.version, write.origin),
        }),
        17 => PeerOp::Query(QueryOp {
            key,
            request: value.unwrap_or_default(),
            unless_behind: expires,
        }),
        16 if seed.is_multiple_of(5) => PeerOp::Vouch(VouchOp {
            partition,
            roster: RosterId(seed),
            voucher: crate::cluster::membership::ProcessId(seed / 2),
            owner: crate::cluster::membership::ProcessId(seed / 3),
        }),
        16 if value.is_some() => PeerOp::RelayedNotice {
            owner: crate::cluster::membership::ProcessId(seed),
            is_last_hop: expires,
        },
        16 => PeerOp::Behind {
            lost_hints: expires,
        },
        15 => PeerOp::Get { key },
        14 => PeerOp::Propose(ProposeOp {
            configuration: Configuration(seed),
            base: (write.version, Origin(7)),
            has_value: expires,
            write,
        }),
        13 => PeerOp::Touch {
            hashes: Hashes(&[7; 24]),
        },
        11 => PeerOp::Withdraw {
            key,
            ballot: (write.version, write.origin),
        },
        10 => PeerOp::Lease(LeaseOp {
            unless_behind: value.is_some(),
            key,
            value: expires,
            ask: LeaseAsk {
                lease_ms: seed as u32,
                of_missing: !expires,
                refresh: [
                    Refresh::Never,
                    Refresh::After(seed as u16),
                    Refresh::Within(seed as u32),
                ][key.len() % 3],
            },
        }),
        8 => PeerOp::Prepare(PrepareOp {
            configuration: Configuration(seed),
            key,
            value: expires,
            takes_stub: !expires,
            is_retry: value.is_some(),
            ballot: value.map(|_| (write.version, write.origin)),
            queues: !expires,
            in_transaction: false,
            is_behind: false,
            reserves: expires,
            whole: expires,
            is_alone: expires,
            hold: expires.then_some(HoldOp {
                home: PartitionId::FIRST,
                may_write: true,
                is_staged: true,
            }),
        }),
        9 => PeerOp::Accept {
            configuration: Configuration(seed),
            made_from: expires.then_some((write.version, Origin(7))),
            write,
        },
        0 => PeerOp::Read {
            key,
            value: expires,
        },
        1 => PeerOp::Compare {
            span,
            digest: Digest(seed),
        },
        2 => PeerOp::CompareMany { digests },
        3 => PeerOp::Exchange(ExchangeOp {
            span,
            leaves: seed,
            takes: [Takes::Nothing, Takes::Above(write.version)][seed as usize % 2],
            entries: Entries(&[7; 60]),
        }),
        4 => PeerOp::Fetch {
            partition,
            hashes: Hashes(&[7; 24]),
        },
        5 => PeerOp::Offer(write),
        6 => PeerOp::Apply(write),
        _ => PeerOp::Write(write),
    }
}

/// Digests of partitions at these distances from each other.
fn digests_at(gaps: &[usize]) -> Vec<(PartitionId, Digest)> {
    let mut index = 0;
    let digests = gaps.iter().map_while(|gap| {
        index += 1 + gap;
        Some((PartitionId::new(index)?, Digest(index as u64)))
    });
    digests.collect()
}

/// A dummy response in which each answer identifies its operation.
fn answer_all(frame: &[u8]) -> Vec<u8> {
    // An empty frame reaches no core, so its response names no roster.
    let is_empty = frame.len() == 1;
    let reading = RosterId(if is_empty { 0 } else { 7 });
    let mut out = Vec::new();
    begin_answers(
        &mut out,
        Terms {
            reading,
            ..Terms::default()
        },
    );
    for body in Frames::new(frame).unwrap() {
        let body = body.unwrap();
        match PeerOp::decode(body).unwrap() {
            PeerOp::Touch { .. }
            | PeerOp::Chosen(_)
            | PeerOp::Standing { .. }
            | PeerOp::Behind { .. }
            | PeerOp::Vouch(_)
            | PeerOp::RelayedNotice { .. } => Answer::Stored { holding: false }.encode(&mut out),
            PeerOp::CompareMany { digests } => {
                let packed = pack_verdicts(digests.iter().map(|(_, digest)| match digest.0 % 4 {
                    0 => Verdict::Refused,
                    1 => Verdict::Differs,
                    two_or_three => Verdict::Same {
                        holding: two_or_three == 2,
                    },
                }));
                let verdicts = Verdicts(&packed);
                Answer::Compared {
                    verdicts,
                    holds: &[],
                }
                .encode(&mut out);
            }
            _ => {
                put_length(&mut out, body.len());
                out.extend_from_slice(body);
            }
        }
    }
    out
}

proptest! {
    #[test]
    fn what_was_encoded_is_decoded(
        ops in prop::collection::vec(
            (
                prop::collection::vec(any::<u8>(), 1..200),
                prop::option::of(prop::collection::vec(any::<u8>(), 0..300)),
                any::<u64>(),
                any::<bool>(),
            ),
            0..20,
        ),
        gaps in prop::collection::vec(0_usize..300, 1..20),
        cores in 1_usize..5,
    ) {
        let mut named = Vec::new();
        put_partition_digests(&mut named, &digests_at(&gaps));
        let digests = partition_digests(&named).unwrap();
        let ops: Vec<_> = ops
            .iter()
            .map(|(key, value, seed, expires)| op(key, value.as_deref(), *seed, *expires, digests))
            .collect();
        let mut frame = vec![FORMAT];
        for op in &ops {
            op.encode(&mut frame);
        }
        let bodies = Frames::new(&frame).unwrap();
        let decoded: Vec<_> = bodies.map(|body| PeerOp::decode(body.unwrap()).unwrap()).collect();
        prop_assert_eq!(&decoded, &ops);

        // After the split, each core has only its own operations.
        let cores = CoreCount::new(cores).unwrap();
        let cut = split(&frame, cores).unwrap();
        prop_assert_eq!(cut.order.len(), ops.len());
        for (core, part) in &cut.parts {
            for body in Frames::new(part).unwrap() {
                match PeerOp::decode(body.unwrap()).unwrap() {
                    PeerOp::CompareMany { digests } => {
                        for (partition, digest) in digests.iter() {
                            prop_assert_eq!(partition.core(cores), *core);
                            prop_assert_eq!(partition.index() as u64, digest.0);
                        }
                    }
                    PeerOp::Behind { .. } | PeerOp::RelayedNotice { .. } | PeerOp::Standing { .. } => {}
                    op => prop_assert_eq!(op.partition().core(cores), *core),
                }
            }
        }

        // The answers to the parts make the answer to the whole.
        let answers: Vec<_> = cut
            .parts
            .iter()
            .map(|(core, part)| (*core, answer_all(part)))
            .collect();
        prop_assert_eq!(join(&cut.order, &answers).unwrap(), answer_all(&frame));
    }

    #[test]
    fn nonsense_is_refused_without_harm(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
        if let Ok(frames) = Frames::new(&bytes) {
            for body in frames.flatten() {
                let _ = PeerOp::decode(body);
                let _ = Answer::decode(body);
            }
        }
        let _ = split(&bytes, CoreCount::ONE);
    }
}

#[test]
fn each_core_gets_the_waypoints_of_its_keys() {
    use crate::commands::waypoints::{KeyWaypoint, Source};

    let (process, home) = (7, PartitionId::FIRST);
    let (source, cores) = (Source { process, home }, CoreCount::new(3).unwrap());
    let waypoints = Vec::from_iter((0..20_u8).map(|it| KeyWaypoint {
        hash: KeyHash::of(&[it]),
        source,
        number: 101 + u64::from(it),
        version: Version::new(it.into()).unwrap(),
    }));
    let (mut records, mut frame) = (Vec::new(), vec![FORMAT]);
    (waypoints.iter()).for_each(|it| WaypointsOp::put(&mut records, it, 100));
    PeerOp::Waypoints(WaypointsOp::new(source, 100, &records)).encode(&mut frame);

    let mut arrived = Vec::new();
    for (core, part) in split(&frame, cores).unwrap().parts {
        for body in Frames::new(&part).unwrap() {
            let Ok(PeerOp::Waypoints(op)) = PeerOp::decode(body.unwrap()) else {
                panic!("a part has another operation")
            };
            assert!(op.iter().all(|it| it.hash.partition().core(cores) == core));
            arrived.extend(op.iter());
        }
    }
    arrived.sort_by_key(|it| it.number);
    assert_eq!(arrived, waypoints);
}

#[test]
fn answers_come_back_as_they_were() {
    let version = Version::new(77).unwrap();
    let origin = Origin(5);
    let held = |body| Held {
        version,
        origin,
        expires_at: Some(UnixMs(9)),
        made_from: matches!(body, HeldBody::Omitted).then_some((version, Origin(6))),
        attributes: match body {
            HeldBody::Value(_) => Attributes::of(b"attributes"),
            _ => Attributes::NONE,
        },
        body,
    };
    let answers = [
        Answer::Stored { holding: true },
        Answer::Stored { holding: false },
        Answer::Same {
            holding: true,
            floor: Version::MAX,
        },
        Answer::Large {
            holding: true,
            floor: Version::MAX,
        },
        Answer::Same {
            holding: false,
            floor: Version::ZERO,
        },
        Answer::Stale {
            holding: false,
            version,
            origin,
        },
        Answer::Refused(Refusal::NotOwner),
        Answer::Refused(Refusal::TooLarge),
        Answer::Refused(Refusal::Skewed),
        Answer::Refused(Refusal::Unknown),
        Answer::Refused(Refusal::NotJoined),
        Answer::Refused(Refusal::Later),
        Answer::Refused(Refusal::Full),
        Answer::Refused(Refusal::Reconfigured),
        Answer::Refused(Refusal::Busy),
        Answer::Refused(Refusal::Behind),
        Answer::Refused(Refusal::NoBase),
        Answer::Promised {
            holding: true,
            sure: false,
            held: None,
            full: Default::default(),
        },
        Answer::Promised {
            holding: false,
            sure: true,
            held: Some(held(HeldBody::Value(b"v"))),
            full: Tiers(5),
        },
        Answer::Read {
            age: None,
            holding: true,
            held: None,
        },
        Answer::Read {
            age: None,
            holding: true,
            held: Some(held(HeldBody::Reply(b""))),
        },
        Answer::Read {
            age: Age::from_code(1),
            holding: false,
            held: Some(held(HeldBody::Tombstone)),
        },
        Answer::Read {
            age: Age::from_code(7),
            holding: true,
            held: Some(held(HeldBody::Value(b"v"))),
        },
        Answer::Read {
            age: Age::from_code(4),
            holding: true,
            held: Some(held(HeldBody::Omitted)),
        },
        Answer::Due {
            lease: None,
            held: None,
        },
        Answer::Due {
            lease: Some(LeaseToken::new(None, version, version, UnixMs(9))),
            held: Some(held(HeldBody::Value(b"v"))),
        },
    ];
    let mut bytes = vec![FORMAT];
    for answer in &answers {
        answer.encode(&mut bytes);
    }
    let decoded: Vec<_> = Frames::new(&bytes)
        .unwrap()
        .map(|body| Answer::decode(body.unwrap()).unwrap())
        .collect();
    assert_eq!(decoded, answers);
}

#[test]
fn the_lists_of_a_comparison_come_back_as_they_were() {
    let write = WriteOp {
        key: b"k",
        version: Version::new(3).unwrap(),
        origin: Origin(4),
        value: Some(b"v"),
        attributes: Attributes::of(b"attributes"),
        expires_at: None,
        heat: Default::default(),
    };
    let mut item_bytes = Vec::new();
    write.encode(&mut item_bytes);
    let mut hash_bytes = Vec::new();
    for hash in [KeyHash(8), KeyHash(9), KeyHash(10)] {
        put_hash(&mut hash_bytes, hash);
    }
    let (wanted, left) = hash_bytes.split_at(8);
    let packed = pack_verdicts((0..9).map(|index| Verdict::Same {
        holding: index % 3 == 0,
    }));
    let answers = [
        Answer::Exchanged {
            holding: true,
            floor: Version::MAX,
            denied: Hashes(left),
            wanted: Hashes(wanted),
            left: Hashes(&[]),
            items: Items(&item_bytes),
        },
        Answer::Exchanged {
            holding: false,
            floor: Version::ZERO,
            denied: Hashes(&[]),
            wanted: Hashes(wanted),
            left: Hashes(left),
            items: Items(&item_bytes),
        },
        Answer::Fetched {
            holding: true,
            done: 12,
            items: Items(&item_bytes),
        },
        Answer::Compared {
            verdicts: Verdicts(&packed),
            holds: &[],
        },
        Answer::Compared {
            verdicts: Verdicts(&packed),
            holds: b"encoded holds",
        },
    ];
    let mut bytes = vec![FORMAT];
    for answer in &answers {
        answer.encode(&mut bytes);
    }
    let bodies = Frames::new(&bytes).unwrap();
    let decoded: Vec<_> = bodies
        .map(|body| Answer::decode(body.unwrap()).unwrap())
        .collect();
    assert_eq!(decoded, answers);
    assert_eq!(Items(&item_bytes).iter().collect::<Vec<_>>(), [write]);
    let read: Vec<_> = Hashes(left).iter().collect();
    assert_eq!(read, [KeyHash(9), KeyHash(10)]);
    let read: Vec<_> = Verdicts(&packed).iter().take(10).collect();
    assert_eq!(read[6], Verdict::Same { holding: true });
    assert_eq!(read[8], Verdict::Same { holding: false });
    assert_eq!(read[9], Verdict::Refused, "nothing was said of it");
}

/// Older releases must refuse such an item, or they would read attributes as part of the value.
#[test]
fn an_item_with_attributes_is_of_a_kind_of_its_own() {
    let write = |attributes| WriteOp {
        key: b"k",
        version: Version::new(3).unwrap(),
        origin: Origin(4),
        value: Some(b"v"),
        attributes,
        expires_at: None,
        heat: Default::default(),
    };
    let kind = |op: &PeerOp<'_>| {
        let mut bytes = Vec::new();
        op.encode(&mut bytes);
        bytes[1]
    };
    let described = PeerOp::Write(write(Attributes::of(b"a")));
    assert_eq!(kind(&described), WRITE | WITH_ATTRIBUTES);
    let plain = PeerOp::Write(write(Attributes::NONE));
    assert_eq!(kind(&plain), WRITE);
}

#[test]
fn a_comparison_of_nothing_or_beyond_the_last_partition_is_refused() {
    for gaps in [&[][..], &[4096], &[4095, 0]] {
        let mut bytes = vec![COMPARE_MANY];
        for &gap in gaps {
            put_length(&mut bytes, gap);
            bytes.extend_from_slice(&[0; 8]);
        }
        assert_eq!(PeerOp::decode(&bytes), Err(Malformed), "{gaps:?}");
    }
}

#[test]
fn leaves_that_differ_are_named() {
    let mut own = [Digest(0); LEAVES];
    let mut bytes = vec![FORMAT];
    put_differs(&mut bytes, true, Version::MAX, &own);
    own[3] = Digest(1);
    own[63] = Digest(2);
    let body = Frames::new(&bytes).unwrap().next().unwrap().unwrap();
    let Answer::Differs {
        holding,
        floor,
        leaves,
    } = Answer::decode(body).unwrap()
    else {
        panic!("another answer")
    };
    assert_eq!((holding, floor), (true, Version::MAX));
    assert_eq!(leaves.differing(&own), 1 << 3 | 1 << 63);
}
