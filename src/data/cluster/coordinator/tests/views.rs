//! What a coordinator takes from a view.

use super::*;
use crate::cluster::membership::ProcessId;
use crate::cluster::view::Configuration;
use crate::hash::splitmix64;
use crate::store::{Mark, Marks, Name};

/// The same view, with the default namespace marked up to now.
fn marked(view: Arc<View>) -> Arc<View> {
    let mark = Mark {
        version: Version::at(NOW).later(1),
        until: UnixMs(NOW.0 + 60_000),
    };
    let mut marks = Marks::default();
    marks.add(Name::default(), mark);
    Arc::new(Arc::into_inner(view).unwrap().with_marks(marks))
}

#[test]
fn a_new_mark_hides_items_and_visits_no_partition() {
    let hash = KeyHash::of(b"k");
    let mut cluster = coordinator("n0", &view(1));
    run(&mut cluster, put(), Consistency::One, NOW);
    // A visit would give the partition its horizon back.
    cluster
        .env
        .local
        .shard_mut()
        .set_horizon(hash.partition(), None);
    cluster.set_view(marked(view(1)), NOW);
    assert!(cluster.env.local.get(hash, b"k", NOW).is_none());
    assert_eq!(
        cluster.env.local.shard().floors().horizon(hash.partition()),
        None
    );
}

#[test]
fn a_death_that_comes_with_a_mark_is_followed() {
    let mut cluster = coordinator("n0", &view(3));
    start(&mut cluster, put(), Consistency::Quorum);
    let dead = view_where(0, 3, 3, |node| {
        if &*node.id != "n0" {
            node.state = State::Dead;
        }
    });
    cluster.set_view(marked(dead), NOW);
    assert_eq!(cluster.waiting(), 0);
}

/// Peers of every release compare it, so the formula is part of the protocol.
#[test]
fn a_configuration_sums_processes_and_rosters() {
    let process = |id: &str| KeyHash::of(id.as_bytes()).0;
    let view = view_where(0, 5, 3, |node| node.process = ProcessId(process(&node.id)));
    let Terms { reading, also } = view.terms();
    for partition in PartitionId::all() {
        let owners = view.owners(partition).iter();
        let processes = owners.map(|owner| process(&format!("n{}", owner.0)));
        let named = processes.chain([reading.0, also.0]).map(splitmix64);
        let sum = named.fold(0, u64::wrapping_add);
        assert_eq!(view.configuration(partition), Configuration(sum));
    }
}
