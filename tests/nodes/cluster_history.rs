//! What concurrent clients of real nodes see while nodes crash, hang and come back:
//! the promises of docs/consistency.md, checked on the history.

use crate::support::clients::{Load, go_on};
use crate::support::cluster::{API, Cluster, short_timers};
use crate::support::history::{Done, Request};

const NODES: usize = 5;
const LOAD: Load = Load {
    clients: 6,
    keys: 6,
};
/// Requests from one disturbance to the next.
const STEP: usize = 1_500;

#[test]
#[ignore = "slow"]
fn no_promise_is_broken_while_nodes_crash_hang_and_come_back() {
    let mut cluster = Cluster::start(NODES, &short_timers(&[]));
    let addresses = cluster.addresses(API);
    let history = LOAD.record(&addresses, |clients| {
        go_on(clients, STEP);
        for round in 0..3 {
            let (crashed, hung) = (round, round + 1);
            cluster.kill(crashed);
            go_on(clients, STEP);
            cluster.launch(crashed);
            cluster.settle();
            go_on(clients, STEP);
            // A node that hangs answers nobody.
            clients.set_in_service(hung, false);
            cluster.node(hung).signal(libc::SIGSTOP);
            go_on(clients, STEP);
            cluster.node(hung).signal(libc::SIGCONT);
            clients.set_in_service(hung, true);
            cluster.settle();
        }
        go_on(clients, STEP);
    });
    LOAD.check(&cluster, &history);
    for key in 0..LOAD.keys {
        let (failed, done): (Vec<&Request>, Vec<&Request>) = history
            .iter()
            .filter(|request| request.key == key)
            .partition(|request| request.result == Some(Done::Failed));
        let (failed, done) = (failed.len(), done.len());
        assert!(done > failed, "key {key}: {done} done, {failed} failed");
    }
}
