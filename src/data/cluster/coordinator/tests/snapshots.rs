//! What a core writes to its file, and reads back.

use std::convert::Infallible;
use std::io;

use proptest::prelude::*;

use super::*;
use crate::cluster::membership::{self, Checkpoint, Identity, Membership, ProcessId};
use crate::cluster::snapshot::{Saved, Unusable};
use crate::commands::transaction::record_key;
use crate::store::SHARED_VALUE_BYTES;

/// What is known of a key: its item, its attributes and its value.
type Known = (Vec<u8>, String, Vec<u8>, Option<Vec<u8>>);

fn checkpoint() -> Checkpoint {
    let config = membership::Config {
        heartbeat_ms: 1_000,
        gossip_interval_ms: 1_000,
        indirect_probes: 0,
        stop_window_ms: 0,
        full_grace_ms: 0,
        is_join_timeout_set: false,
        virtual_nodes: 64,
        dead_grace_ms: 1_000,
        join_timeout_ms: 1_000,
        partners: crate::cluster::membership::PartnersWish::Spread,
        remember_ms: 1_000,
        replication: 1,
        zone: Default::default(),
    };
    let me = Identity {
        id: Arc::from("n0"),
        peer_address: Arc::from("peer:1"),
        client_address: Arc::from("client:1"),
        cluster_port: None,
        process: ProcessId(1),
    };
    let mut alone = Membership::new(config, me, 1, Vec::new(), 0);
    alone.clock_mut().set_wall(0, NOW);
    alone.tick(0, &mut crate::cluster::rng::Rng::new(1));
    alone.checkpoint(1, Some(NOW)).unwrap()
}

/// A core with items of every kind.
fn with_items() -> Coordinator {
    let mut core = coordinator("n0", &view(1));
    let tagged = NewAttributes::default().with_client_flags(7);
    for key in 0..100_usize {
        let (name, value) = (format!("key-{key}"), vec![key as u8; key]);
        let large = vec![key as u8; SHARED_VALUE_BYTES + key];
        let hash = KeyHash::of(name.as_bytes());
        let value = ValueIn::Bytes(if key % 20 == 0 { &large } else { &value });
        let attributes = [Attributes::NONE, Attributes::KEPT, tagged.get()][key % 3];
        let expires_at = (key % 2 == 0).then_some(UnixMs(NOW.0 + 1_000));
        let local = core.local_mut();
        local
            .put(hash, name.as_bytes(), value, attributes, expires_at, NOW)
            .unwrap();
        if key % 7 == 0 {
            local.delete(hash, name.as_bytes(), NOW).unwrap();
        }
    }
    core
}

fn file_of(core: &mut Coordinator) -> Vec<u8> {
    let mut file = Vec::new();
    let written = core.save(&checkpoint(), NOW, |bytes| {
        file.extend_from_slice(bytes);
        Ok::<_, Infallible>(())
    });
    written.unwrap();
    file
}

fn read(core: &mut Coordinator, file: &[u8]) -> Result<u64, Unusable> {
    let read = |out: &mut [u8], at: u64| -> io::Result<()> {
        let wanted = file
            .get(at as usize..)
            .and_then(|rest| rest.get(..out.len()));
        out.copy_from_slice(wanted.ok_or(io::ErrorKind::UnexpectedEof)?);
        Ok(())
    };
    let (saved, found) = Saved::open(read, file.len() as u64)?;
    assert_eq!(found, checkpoint());
    let mut restored = Default::default();
    core.restore(&saved, NOW, &mut restored)
        .map(|()| restored.items)
}

fn known(core: &Coordinator) -> Vec<Known> {
    let mut known = Vec::new();
    for partition in PartitionId::all() {
        core.local()
            .shard()
            .contents()
            .scan_stored(partition, |item| {
                let value = item.value().map(|value| value.bytes().to_vec());
                let attributes = item.attributes().bytes().to_vec();
                let resident = format!("{:?}", item.resident());
                known.push((item.key().to_vec(), resident, attributes, value));
            });
    }
    known.sort();
    known
}

#[test]
fn what_a_core_holds_is_back_as_it_was() {
    let mut core = with_items();
    let mut next = coordinator("n0", &view(1));
    assert_eq!(read(&mut next, &file_of(&mut core)).unwrap(), 100);
    assert_eq!(known(&next), known(&core));
    let newest = core.local().newest();
    assert!(
        next.local_mut().stamp(UnixMs(0)) > newest,
        "it stamps newer versions"
    );
}

#[test]
fn the_keys_of_a_record_from_before_holds_are_held_for_its_writes() {
    let (mut old, hash) = (coordinator("n0", &view(1)), KeyHash::of(b"k"));
    let write = WriteOp {
        key: b"k",
        version: Version::at(NOW).conditional(),
        origin: Origin(8),
        value: Some(b"committed"),
        attributes: Attributes::NONE,
        expires_at: None,
        heat: crate::store::Heat::UNKNOWN,
    };
    let (key, mut record) = (record_key(hash.partition()), Vec::new());
    write.encode(&mut record);
    let value = ValueIn::Bytes(&record);
    (old.local_mut()
        .put(KeyHash::of(key), key, value, Attributes::KEPT, None, NOW))
    .unwrap();

    let mut next = coordinator("n0", &view(1));
    read(&mut next, &file_of(&mut old)).unwrap();
    let hold = next.replica.key_holds().get(hash).unwrap();
    assert_eq!(
        (hold.ballot, hold.home),
        ((write.version, write.origin), hash.partition())
    );
    let (_, restored) = (next
        .local()
        .records()
        .values(next.local().shard(), NOW)
        .next())
    .unwrap();
    assert_eq!(Vec::from_iter(restored.iter().map(|it| it.write)), [write]);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]

    #[test]
    fn of_a_damaged_file_nothing_comes_back_that_was_not_there(
        at in any::<proptest::sample::Index>(),
        bit in 0_u32..8,
        torn in any::<bool>(),
    ) {
        let mut core = with_items();
        let mut file = file_of(&mut core);
        let at = at.index(file.len());
        match torn {
            true => file.truncate(at),
            false => file[at] ^= 1 << bit,
        }
        let mut next = coordinator("n0", &view(1));
        prop_assert!(read(&mut next, &file).is_err());
        let before = known(&core);
        prop_assert!(known(&next).iter().all(|item| before.contains(item)));
    }
}

#[test]
fn a_piece_of_another_file_is_none_of_this_one() {
    let mut core = with_items();
    let file = file_of(&mut core);
    let mut other = checkpoint();
    other.boot_ms += 1;
    let mut spliced = Vec::new();
    let written = core.save(&other, NOW, |bytes| {
        spliced.extend_from_slice(bytes);
        Ok::<_, Infallible>(())
    });
    written.unwrap();
    assert_eq!(spliced.len(), file.len());
    let half = file.len() / 2;
    spliced[..half].copy_from_slice(&file[..half]);
    let mut next = coordinator("n0", &view(1));
    assert!(matches!(read(&mut next, &spliced), Err(Unusable::Torn)));
}
