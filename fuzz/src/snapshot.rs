//! A snapshot file, restored into an empty core. The input is read as it is, and again with correct
//! checksums, which the fuzzer could not guess.
//!
//! * No file is read beyond its end, or fills a shard beyond its limit.
//! * A node can resume from any head that it accepts.
//! * The values that a core has restored survive its next snapshot.

use std::convert::Infallible;
use std::io;

use hypercache::clock::{UnixMs, Version};
use hypercache::cluster::Coordinator;
use hypercache::cluster::invalidation::Ledger;
use hypercache::cluster::membership::{Checkpoint, Membership};
use hypercache::cluster::rng::Rng;
use hypercache::cluster::snapshot::{Saved, Unusable};
use hypercache::hash::PartitionId;
use hypercache_test_support::configs::MEMBERSHIP;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::key_service::lone_core;

const NOW: UnixMs = UnixMs(1_800_000_000_000);
const BYTES_MAX: usize = 1 << 20;

/// The magic and the format version.
const BEGIN_BYTES: usize = 12;
const PIECE_HEAD_BYTES: usize = 24;

/// See the module's comment.
pub fn law(bytes: &[u8]) {
    check(bytes);
    let sealed = with_checksums(bytes.to_vec());
    if sealed != bytes {
        check(&sealed);
    }
}

fn check(file: &[u8]) {
    let Some((mut core, checkpoint, _)) = restore(file) else {
        return;
    };
    assert!(core.local().shard().bytes() <= BYTES_MAX);

    let mut saved = Vec::new();
    let Ok(()) = core.save(&checkpoint, NOW, |bytes| {
        saved.extend_from_slice(bytes);
        Ok::<_, Infallible>(())
    });
    let (next, mut same, restored) = restore(&saved).expect("its own head");
    restored.expect("its own file");
    // Only older releases write this field.
    same.message.stand_ins = checkpoint.message.stand_ins;
    assert_eq!(same, checkpoint);
    assert_eq!(values(&next), values(&core));

    core.tick(UnixMs(NOW.0 + 1_000_000));
    resume(checkpoint);
}

/// `None` if the head is unusable. Otherwise the core has what came before the first damage.
fn restore(file: &[u8]) -> Option<(Coordinator, Checkpoint, Result<(), Unusable>)> {
    let read = |out: &mut [u8], at: u64| -> io::Result<()> {
        out.copy_from_slice(&file[at as usize..][..out.len()]);
        Ok(())
    };
    let (saved, checkpoint) = Saved::open(read, file.len() as u64).ok()?;
    let mut core = lone_core(NOW, BYTES_MAX);
    let restored = core.restore(&saved, NOW, &mut Default::default());
    Some((core, checkpoint, restored))
}

fn resume(checkpoint: Checkpoint) {
    let me = checkpoint.message.from.clone();
    let mut node = Membership::new(MEMBERSHIP, me, 1, Vec::new(), 1_000);
    node.clock_mut().set_wall(1_000, NOW);
    Ledger::default().return_from(&mut node, 1, 1_000, checkpoint);
    for now_ms in [1_000, 2_000, 1_000_000] {
        node.tick(now_ms, &mut Rng::new(1));
    }
}

/// The key, version and bytes of each value.
fn values(core: &Coordinator) -> Vec<(Vec<u8>, Version, Vec<u8>)> {
    let (shard, mut values) = (core.local().shard(), Vec::new());
    for partition in
        PartitionId::all().filter(|&partition| shard.contents().stored_len(partition) > 0)
    {
        shard.contents().scan_stored(partition, |item| {
            if let Some(value) = item.value() {
                let version = item.resident().version;
                values.push((item.key().to_vec(), version, value.bytes().to_vec()));
            }
        });
    }
    values.sort();
    values
}

/// Corrects the checksums of every piece that fits in the file.
fn with_checksums(mut file: Vec<u8>) -> Vec<u8> {
    let mut rest = file.get_mut(BEGIN_BYTES..).unwrap_or_default();
    let mut seed = None;
    while let Some((head, after)) = rest.split_first_chunk_mut::<PIECE_HEAD_BYTES>() {
        let length = u32::from_le_bytes([head[0], head[1], head[2], head[3]]);
        let Some((payload, after)) = after.split_at_mut_checked(length as usize) else {
            break;
        };
        let of_payload = xxh3_64_with_seed(payload, seed.unwrap_or(0));
        head[8..16].copy_from_slice(&of_payload.to_le_bytes());
        let of_head = xxh3_64_with_seed(&head[..16], seed.unwrap_or(0));
        head[16..].copy_from_slice(&of_head.to_le_bytes());
        seed.get_or_insert(of_payload);
        rest = after;
    }
    file
}
