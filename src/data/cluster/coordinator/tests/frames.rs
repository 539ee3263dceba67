//! Which peers get frames, and how many.

use super::*;

const TICK_MS: u64 = 20;

/// Reads `keys` at ONE in one batch.
fn read_all(cluster: &mut Coordinator, keys: &[String]) {
    let (mut fanout, core) = (Fanout::new(CoreCount::ONE), CoreId::new(0));
    for key in keys {
        fanout.ask(Command {
            hash: KeyHash::of(key.as_bytes()),
            key: key.as_bytes(),
            action: Action::Get,
            consistency: Consistency::One,
        });
    }
    let reply_to = ReplyTo {
        core,
        reply: 0,
        served_by: core,
    };
    for slot in 0..fanout.batch_count() {
        cluster.run(fanout.take(slot).unwrap(), reply_to, NOW);
    }
}

/// Keys that this node does not own.
fn lacking(view: &View) -> Vec<String> {
    let keys = (0..2_000).map(|key| format!("key-{key}"));
    keys.filter(|key| !view.owns(KeyHash::of(key.as_bytes()).partition()))
        .collect()
}

/// How many reads each node gets when `me` reads all the keys that it lacks.
fn forwarded(me: u16, count: u16) -> Vec<usize> {
    let view = view_of(me, count, 3);
    let mut cluster = coordinator(&format!("n{me}"), &view);
    read_all(&mut cluster, &lacking(&view));
    let reads = |node| {
        let frame = cluster.poll(NodeIx(node), Lane::Data);
        frame.map_or(0, |(_, frame)| {
            Frames::new(frame.parts().0).unwrap().count()
        })
    };
    (0..count).map(reads).collect()
}

#[test]
fn reads_on_five_nodes_take_two_frames() {
    for me in 0..5 {
        let reads = forwarded(me, 5);
        let frames = reads.iter().filter(|&&reads| reads > 0).count();
        assert_eq!(frames, 2, "{reads:?}");
    }
}

#[test]
fn forwarded_reads_load_all_nodes_alike() {
    for count in [4, 5, 12] {
        let sent: Vec<_> = (0..count).map(|me| forwarded(me, count)).collect();
        let served = |node: usize| sent.iter().map(|reads| reads[node]).sum::<usize>();
        let served: Vec<_> = (0..sent.len()).map(served).collect();
        let mean = served.iter().sum::<usize>() / served.len();
        let is_near_mean = |reads: &usize| reads.abs_diff(mean) < mean / 3;
        assert!(served.iter().all(is_near_mean), "{served:?}");
    }
}

#[test]
fn a_key_is_read_from_one_owner_whatever_frames_are_open() {
    let view = view_of(0, 5, 3);
    let keys = lacking(&view);
    let asked_for = |key: &String, earlier: &[String]| {
        let mut cluster = coordinator("n0", &view);
        read_all(&mut cluster, earlier);
        read_all(&mut cluster, std::slice::from_ref(key));
        (1..5).find(|&node| {
            let frame = cluster.poll(NodeIx(node), Lane::Data);
            let bodies = frame.map(|(_, frame)| Frames::new(frame.parts().0).unwrap());
            let mut ops = bodies.into_iter().flatten().flatten();
            ops.any(|op| PeerOp::decode(op).unwrap().key() == Some(key.as_bytes()))
        })
    };
    for pair in keys[..40].windows(2) {
        assert_eq!(asked_for(&pair[1], &pair[..1]), asked_for(&pair[1], &[]));
    }
}

/// Whether each operation of the next frame is a touch. Empty without a frame.
fn touches_in(cluster: &mut Coordinator, node: NodeIx, lane: Lane) -> Vec<bool> {
    let frame = cluster.poll(node, lane);
    let bodies = frame.map(|(_, frame)| Frames::new(frame.parts().0).unwrap());
    let ops = bodies.into_iter().flatten().flatten();
    ops.map(|op| matches!(PeerOp::decode(op), Ok(PeerOp::Touch { .. })))
        .collect()
}

/// A node of five that owns `k`, and has hits to tell all its peers of.
fn with_hits() -> Coordinator {
    let mut views = (0..5).map(|me| view_of(me, 5, 3));
    let partition = KeyHash::of(b"k").partition();
    let mut cluster = coordinator("n", &views.find(|view| view.owns(partition)).unwrap());
    for key in 0..100 {
        let hash = KeyHash::of(format!("key-{key}").as_bytes());
        cluster.local_mut().shard_mut().note_hit(hash);
    }
    cluster
}

#[test]
fn touches_go_ahead_of_a_write_to_its_owners_only() {
    let mut cluster = with_hits();
    start(&mut cluster, Action::Delete, Consistency::Quorum);
    let (me, partition) = (cluster.view().me(), KeyHash::of(b"k").partition());
    for node in (0..5).map(NodeIx).filter(|&node| node != me) {
        let expected = match cluster.view().takes(node, partition) {
            true => vec![true, false],
            false => vec![],
        };
        assert_eq!(touches_in(&mut cluster, node, Lane::Data), expected);
    }
}

#[test]
fn touches_get_their_own_frame_after_a_whole_tick() {
    let mut cluster = with_hits();
    let peer = NodeIx((cluster.view().me().0 + 1) % 5);
    let is_waiting =
        |cluster: &Coordinator| !cluster.env.peers.links[peer.index()].touches.is_empty();
    cluster.env.tick_touches();
    assert!(is_waiting(&cluster));
    assert_eq!(touches_in(&mut cluster, peer, Lane::Bulk), [false; 0]);
    cluster.tick(UnixMs(NOW.0 + TICK_MS));
    assert!(touches_in(&mut cluster, peer, Lane::Bulk).contains(&true));
}
