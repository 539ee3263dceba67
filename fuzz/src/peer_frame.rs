//! Frames of peers, operations and answers in them, and listings of keys.
//!
//! * What is decoded, encoded and decoded again is the same.
//! * A frame that is cut up for several cores gives every core what is its own, all of
//!   it and nothing else, and takes no more memory than twice the frame. Only notices and the heads of batches are repeated.
//! * The answers to the parts make one answer, in order.
//! * A listing of keys comes back as it was.

use hypercache::cluster::membership::Terms;
use hypercache::cluster::message::{
    Answer, DeltaOp, FORMAT, Fingerprints, Frames, PeerOp, Place, ProposeOp, Split, StageOp,
    Verdicts, answers, begin_answers, join, pack_verdicts, split,
};
use hypercache::hash::{CoreCount, KeyHash};
use hypercache::peers::keys;

/// See the module's comment.
pub fn law(bytes: &[u8]) {
    listing(bytes);
    if let Ok((_, bodies)) = answers(bytes) {
        for body in bodies.map_while(Result::ok) {
            answer(body);
        }
    }
    let Ok(bodies) = Frames::new(bytes) else {
        for cores in [1, 3] {
            assert!(split(bytes, core_count(cores)).is_err());
        }
        return;
    };
    let bodies: Vec<_> = bodies.collect();
    for body in bodies.iter().flatten() {
        operation(body);
        answer(body);
    }
    let whole: Result<Vec<&[u8]>, _> = bodies.into_iter().collect();
    for cores in [1, 2, 7] {
        let cores = core_count(cores);
        match (&whole, split(bytes, cores)) {
            (Ok(bodies), Ok(cut)) => cut_up(bytes, bodies, &cut, cores),
            (Err(_), Err(_)) => {}
            (whole, cut) => panic!("{whole:?}, but {cut:?}"),
        }
    }
}

fn core_count(cores: usize) -> CoreCount {
    CoreCount::new(cores).expect("a number of cores")
}

/// The one body of what was encoded.
fn body_of(encode: impl FnOnce(&mut Vec<u8>)) -> Vec<u8> {
    let mut frame = vec![FORMAT];
    encode(&mut frame);
    let mut bodies = Frames::new(&frame).expect("a frame");
    let body = bodies.next().expect("one").expect("whole").to_vec();
    assert!(bodies.next().is_none());
    body
}

fn operation(body: &[u8]) {
    let Ok(op) = PeerOp::decode(body) else {
        return;
    };
    let again = body_of(|frame| op.encode(frame));
    assert_eq!(PeerOp::decode(&again), Ok(op));
    match op {
        PeerOp::Prepare(op) => assert!(!op.key.is_empty()),
        PeerOp::Inquire(op) => assert!(!op.key.is_empty()),
        PeerOp::Withdraw { .. }
        | PeerOp::Get { .. }
        | PeerOp::Install(_)
        | PeerOp::Again(_)
        | PeerOp::Finish { .. } => assert!(op.key().is_some_and(|it| !it.is_empty())),
        PeerOp::Query(op) | PeerOp::Run(op) => assert!(!op.key.is_empty()),
        PeerOp::Pull(op) => assert!(!op.key.is_empty()),
        PeerOp::Tour(op) => assert!(usize::from(op.lap.stop) < op.stops().count()),
        PeerOp::Lease(op) => assert!(!op.key.is_empty()),
        PeerOp::Write(write)
        | PeerOp::Apply(write)
        | PeerOp::Offer(write)
        | PeerOp::Propose(ProposeOp { write, .. })
        | PeerOp::Delta(DeltaOp { write, .. })
        | PeerOp::Accept { write, .. } => {
            assert!(!write.key.is_empty());
            assert!(write.value.is_some() || write.expires_at.is_some());
            let _ = write.for_store(KeyHash::of(write.key));
        }
        PeerOp::CompareMany { digests } => {
            let partitions: Vec<_> = digests
                .iter()
                .map(|(partition, _)| partition.index())
                .collect();
            assert!(!partitions.is_empty() && partitions.is_sorted_by(|a, b| a < b));
            assert!(partitions.len() * 9 <= body.len());
        }
        PeerOp::Stage(StageOp { batch, .. }) | PeerOp::End(batch, _) => {
            assert!((1..=body.len() / 2).contains(&batch.partitions().count()))
        }
        PeerOp::Overwritten { .. } | PeerOp::Poll { .. } => {}
        PeerOp::Evicted(entries) | PeerOp::Chosen(entries) => {
            assert!(entries.iter().count() * 20 <= body.len())
        }
        PeerOp::Exchange(op) => assert!(op.entries.iter().count() * 20 <= body.len()),
        PeerOp::Fetch { hashes, .. } | PeerOp::Touch { hashes } => {
            assert!(hashes.iter().count() * 8 <= body.len())
        }
        PeerOp::Read { .. }
        | PeerOp::Compare { .. }
        | PeerOp::Behind { .. }
        | PeerOp::Standing { .. }
        | PeerOp::Waypoints(_)
        | PeerOp::Passed(_)
        | PeerOp::Vouch(_)
        | PeerOp::RelayedNotice { .. } => {}
    }
}

fn answer(body: &[u8]) {
    let Ok(answer) = Answer::decode(body) else {
        return;
    };
    let again = body_of(|frame| answer.encode(frame));
    assert_eq!(Answer::decode(&again), Ok(answer));
    match answer {
        Answer::Exchanged {
            wanted,
            left,
            items,
            ..
        } => {
            let hashes = wanted.iter().count() + left.iter().count();
            assert!(hashes * 8 + items.0.len() <= body.len());
            assert!(items.iter().count() <= items.0.len());
        }
        Answer::Fetched { items, .. } => assert!(items.iter().count() <= items.0.len()),
        Answer::Compared { verdicts, .. } => {
            let read = verdicts.iter().take(4 * body.len());
            let packed = pack_verdicts(read);
            assert!(packed.starts_with(verdicts.0) && body.ends_with(verdicts.0));
        }
        Answer::Differs { leaves, .. } => {
            let own = [hypercache::store::Digest(0); hypercache::cluster::message::LEAVES];
            let _ = leaves.differing(&own);
        }
        _ => {}
    }
}

fn cut_up(frame: &[u8], bodies: &[&[u8]], cut: &Split, cores: CoreCount) {
    assert_eq!(cut.order.len(), bodies.len());
    let bytes: usize = cut.parts.iter().map(|(_, part)| part.len()).sum();
    let notices = Vec::from_iter(bodies.iter().copied().filter(|body| is_notice(body)));
    let is_repeated = |body: &&&[u8]| {
        is_notice(body) || matches!(PeerOp::decode(body), Ok(PeerOp::Stage(_) | PeerOp::End(..)))
    };
    let repeated_bytes: usize = bodies
        .iter()
        .filter(is_repeated)
        .map(|body| 2 + body.len())
        .sum();
    assert!(
        bytes <= 2 * frame.len() + cores.get() * (1 + repeated_bytes),
        "{bytes}"
    );
    assert!(notices.is_empty() || cut.parts.len() == cores.get());
    let mut digests = 0;
    for (core, part) in &cut.parts {
        let (own_notices, others): (Vec<_>, Vec<_>) = Frames::new(part)
            .expect("a frame")
            .map(|body| body.expect("whole"))
            .partition(|body| is_notice(body));
        assert_eq!(own_notices, notices);
        for body in others {
            match PeerOp::decode(body) {
                Ok(PeerOp::CompareMany { digests: named }) => {
                    for (partition, _) in named.iter() {
                        assert_eq!(partition.core(cores), *core);
                        digests += 1;
                    }
                }
                Ok(PeerOp::Touch { hashes }) => {
                    assert!(
                        hashes
                            .iter()
                            .all(|hash| hash.partition().core(cores) == *core)
                    );
                }
                Ok(PeerOp::Evicted(entries) | PeerOp::Chosen(entries)) => {
                    assert!(
                        entries
                            .iter()
                            .all(|it| it.hash.partition().core(cores) == *core)
                    );
                }
                Ok(PeerOp::Waypoints(op)) => {
                    assert!(op.iter().all(|it| it.hash.partition().core(cores) == *core));
                }
                Ok(PeerOp::Stage(op)) => {
                    let mut keys = op.writes.map(|it| KeyHash::of(it.write.key));
                    assert!(keys.all(|it| it.partition().core(cores) == *core));
                }
                Ok(PeerOp::End(batch, _)) => {
                    assert!(batch.partitions().any(|it| it.core(cores) == *core));
                }
                Ok(op) => assert_eq!(op.partition().core(cores), *core),
                Err(_) => assert_eq!(core.index(), 0),
            }
        }
    }
    let places = cut.order.iter().map(|place| match place {
        Place::Whole(_) | Place::Spread(_) | Place::Shares(_) => 0,
        Place::Cut(cores) => cores.len(),
    });
    assert_eq!(places.sum::<usize>(), digests);

    let parts: Vec<_> = cut
        .parts
        .iter()
        .map(|(core, part)| (*core, echo(part)))
        .collect();
    let joined = join(&cut.order, &parts).expect("every part was answered");
    assert_eq!(joined, echo(frame));
    // An answer that is missing is missed.
    if let Some((_, rest)) = parts.split_first() {
        assert!(join(&cut.order, rest).is_err());
    }
}

/// Whether it concerns every core: it says or asks that an owner is behind, or tells only a watermark.
fn is_notice(body: &[u8]) -> bool {
    match PeerOp::decode(body) {
        Ok(PeerOp::Behind { .. } | PeerOp::RelayedNotice { .. } | PeerOp::Standing { .. }) => true,
        Ok(PeerOp::Waypoints(op)) => op.records.is_empty(),
        _ => false,
    }
}

/// An answer to each operation that says which it was: its own bytes, or its digests.
fn echo(frame: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    begin_answers(&mut out, Terms::default());
    for body in Frames::new(frame).expect("a frame") {
        let body = body.expect("whole");
        match PeerOp::decode(body) {
            _ if is_notice(body) => Answer::Stored { holding: false }.encode(&mut out),
            Ok(
                PeerOp::Touch { .. }
                | PeerOp::Evicted(_)
                | PeerOp::Chosen(_)
                | PeerOp::Waypoints(_)
                | PeerOp::End(..),
            ) => Answer::Stored { holding: false }.encode(&mut out),
            Ok(PeerOp::Stage(op)) => {
                let hashes = (op.writes).map(|it| KeyHash::of(it.write.key).0.to_le_bytes());
                Answer::Staged(Fingerprints(Vec::from_iter(hashes).as_flattened()))
                    .encode(&mut out);
            }
            Ok(PeerOp::CompareMany { digests }) => {
                let told = digests.iter().map(|(_, digest)| match digest.0 % 3 {
                    0 => hypercache::cluster::message::Verdict::Refused,
                    1 => hypercache::cluster::message::Verdict::Differs,
                    _ => hypercache::cluster::message::Verdict::Same { holding: true },
                });
                let packed = pack_verdicts(told);
                let verdicts = Verdicts(&packed);
                Answer::Compared {
                    verdicts,
                    holds: &[],
                }
                .encode(&mut out);
            }
            _ => {
                let mut length = body.len();
                while length >= 0x80 {
                    out.push(length as u8 | 0x80);
                    length >>= 7;
                }
                out.push(length as u8);
                out.extend_from_slice(body);
            }
        }
    }
    out
}

fn listing(bytes: &[u8]) {
    let Ok((truncated, listed)) = keys::decode(bytes) else {
        return;
    };
    let mut again = Vec::new();
    keys::encode(truncated, &listed, usize::MAX, &mut again);
    assert_eq!(again.len(), bytes.len());
    assert_eq!(keys::decode(&again), Ok((truncated, listed)));
}
