//! A core that stands still while the rest of its process runs.

use crate::support::node::{Node, command};
use crate::support::until;

/// Stops one thread of a node, as a debugger does, until the calling thread ends.
fn stop_thread(pid: u32, name: &str) {
    let mut tasks = std::fs::read_dir(format!("/proc/{pid}/task"))
        .unwrap()
        .flatten();
    let task = tasks.find(|it| {
        std::fs::read_to_string(it.path().join("comm")).is_ok_and(|it| it.trim() == name)
    });
    let id: libc::pid_t = task.unwrap().file_name().to_str().unwrap().parse().unwrap();
    for request in [libc::PTRACE_SEIZE, libc::PTRACE_INTERRUPT] {
        // SAFETY: neither request reads or writes memory.
        let result = unsafe { libc::ptrace(request, id, 0_usize, 0_usize) };
        assert_eq!(result, 0, "{}", std::io::Error::last_os_error());
    }
}

#[test]
#[ignore = "slow"]
fn a_hung_core_fails_the_probes_until_it_runs_again() {
    let node = Node::start(&[]);
    node.await_ready();
    let (mut client, mut management) = (node.connect_to_core(0), node.connect_management());
    let (pid, address) = (node.pid(), node.mgmt.clone());
    let debugger = std::thread::spawn(move || {
        stop_thread(pid, "core-1");
        until("the other core fails the probe", || {
            client.get("/healthz").status == 503
        });
        crate::openapi::Checker::new().check("getHealthz", &client.get("/healthz"));
        assert_eq!(management.get("/healthz").body, b"core 1 is hung");
        assert_eq!(management.get("/health").status, 503);
        command(&[]).args(["status", &address]).output().unwrap()
    });
    let said = String::from_utf8(debugger.join().unwrap().stdout).unwrap();
    assert!(
        said.starts_with("degraded") && said.contains("core 1 of test-node is hung"),
        "{said}"
    );
    node.await_ready();
    assert_eq!(node.connect().get("/healthz").status, 200);
}
