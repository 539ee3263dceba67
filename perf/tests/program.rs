//! The program, run for fractions of a second on the floor. No figure is judged, only that there
//! are figures.

use std::process::{Command, Output};

/// Runs the program with its binaries as they are.
fn run(arguments: &[&str]) -> (Output, String) {
    let output = Command::new(env!("CARGO_BIN_EXE_hypercache-perf"))
        .args(["--no-build", "peers", "--rounds", "1", "--seconds", "0.05"])
        .args(arguments)
        // Peers that are installed are not found: what is found must not depend on that.
        .env("PATH", "")
        .output()
        .unwrap();
    let said = [&*output.stdout, &*output.stderr].concat();
    let said = String::from_utf8(said).unwrap();
    (output, said)
}

#[test]
fn each_scenario_has_a_table_of_the_servers_that_are_there() {
    let servers = "floor-epoll,redis,memcached,nginx";
    let scenarios = "get,put,get-16k-p16,get-20000/s";
    let (output, said) = run(&["--servers", servers, "--scenarios", scenarios]);
    assert!(output.status.success(), "{said}");
    for absent in ["redis", "memcached", "nginx"] {
        assert!(
            said.contains(&format!("{absent} is not installed")),
            "{said}"
        );
    }
    // It cannot store anything. One more row is in the summary.
    let rows = said
        .lines()
        .filter(|line| line.starts_with("| floor-epoll |"));
    assert_eq!(rows.count(), 3 + 1, "{said}");
    assert!(said.contains("| p99 us |"), "{said}");
}

#[test]
fn what_does_not_exist_cannot_be_chosen() {
    let (output, said) = run(&["--scenarios", "get-everything"]);
    assert_eq!(output.status.code(), Some(2));
    assert!(said.contains("is no part of a scenario"), "{said}");
}
