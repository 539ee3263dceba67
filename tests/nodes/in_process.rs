//! A whole node in the test's own process, for the tests that replace its allocator or its `memcpy`.
//!
//! It is not in `tests/support`, which must not depend on the node's crate.

use std::ffi::OsString;
use std::net::TcpStream;

use hypercache::settings::{Invocation, Settings};
use hypercache::startup;
use hypercache_test_support::{node, until};

pub const HTTP: u16 = 18080;
pub const REDIS: u16 = 18082;
pub const MEMCACHED: u16 = 18083;

/// Starts a node that runs until this process ends. The names of its `settings` lack `HYPERCACHE_`.
pub fn start_node(host: &str, settings: &[(&str, &str)]) {
    let ports = [
        ("API_ADDR", HTTP),
        ("REDIS_ADDR", REDIS),
        ("MEMCACHED_ADDR", MEMCACHED),
        ("MGMT_ADDR", 0),
        ("DIST_ADDR", 0),
    ];
    let addresses = ports.map(|(name, port)| (name, format!("{host}:{port}")));
    let settings = settings.iter().map(|&(name, value)| (name, value.into()));
    let variables = (settings.chain(addresses))
        .map(|(name, value)| (OsString::from(format!("HYPERCACHE_{name}")), value.into()));
    let Ok(Invocation::Run(settings)) = Settings::from([], variables, "n") else {
        panic!("the settings are refused");
    };
    std::thread::spawn(move || startup::run(*settings).unwrap());
}

pub fn connect(host: &str, port: u16) -> TcpStream {
    let address = format!("{host}:{port}");
    until("it listens", || TcpStream::connect(&address).is_ok());
    node::connect(&address)
}
