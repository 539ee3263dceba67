//! A core that is sent frames: the input is one frame, which comes twice.
//!
//! * Each operation has one answer, which can be read, and they stay within their bounds.
//! * What is said twice is as if it was said once: what is stored is the same.
//! * Nothing is stored that is newer than a clock may be, and no more than fits.

use hypercache::clock::{UnixMs, VERSION_AHEAD_MS_MAX, Version};
use hypercache::cluster::coordinator::Coordinator;
use hypercache::cluster::message::{Answer, Frames, answers};
use hypercache::hash::PartitionId;

use super::key_service::lone_core;

/// The time, within the first milliseconds that a version can tell: fuzzed versions are
/// on both sides of it.
const NOW: UnixMs = UnixMs(1_577_836_800_000 + (1 << 24));

const BYTES_MAX: usize = 1 << 20;

/// See the module's comment.
pub fn law(bytes: &[u8]) {
    let mut core = lone_core(NOW, BYTES_MAX);
    let once = serve(&mut core, bytes);
    let digests = |core: &Coordinator| -> Vec<_> {
        let shard = core.local().shard();
        PartitionId::all()
            .map(|partition| shard.contents().digest(partition))
            .collect()
    };
    let evicted = |core: &Coordinator| core.stats().evicted_items + core.stats().tombstones_purged;
    let before = (digests(&core), evicted(&core));
    let twice = serve(&mut core, bytes);
    assert_eq!(once, twice);
    // What had to go to make room may be offered again.
    if before.1 == 0 && evicted(&core) == 0 {
        assert_eq!(digests(&core), before.0);
    }
    let shard = core.local().shard();
    assert!(shard.bytes() <= BYTES_MAX);
    let newest = Version::at(UnixMs(NOW.0 + VERSION_AHEAD_MS_MAX + 1));
    for partition in
        PartitionId::all().filter(|partition| shard.contents().stored_len(*partition) > 0)
    {
        shard
            .contents()
            .scan_stored(partition, |item| assert!(item.resident().version <= newest));
    }
    core.tick(UnixMs(NOW.0 + 1_000_000));
}

/// How many operations were answered, and whether the whole frame was one.
fn serve(core: &mut Coordinator, frame: &[u8]) -> (usize, bool) {
    let mut reply = Vec::new();
    let served = core.handle_frame(frame, NOW, &mut reply);
    let (_, bodies) = answers(&reply).expect("answers");
    let mut count = 0;
    for body in bodies {
        Answer::decode(body.expect("whole")).expect("an answer");
        count += 1;
    }
    let asked = Frames::new(frame).into_iter().flatten();
    assert_eq!(count, asked.map_while(Result::ok).count());
    assert!(reply.len() <= (8 << 20) + 2 * frame.len() + (1 << 20));
    (count, served.is_ok())
}
