//! What the measuring program shares with the tests of the node: servers, clients, and a load that
//! checks its answers. perf/README.md tells what is measured.

pub mod cache_client;
pub mod certificates;
pub mod chance;
pub mod checked;
pub mod connection;
pub mod distance;
pub mod files;
pub mod http;
pub mod install;
pub mod mixed;
pub mod network;
pub mod resp;
pub mod servers;
pub mod wall_clocks;

use std::{io, thread};

/// What a client needs of its thread. There may be thousands.
const STACK_BYTES: usize = 512 << 10;

/// Has each client work on a thread of its own, and waits for all.
pub fn in_parallel<C: Send, T: Send>(
    clients: impl Iterator<Item = C>,
    work: impl Fn(C) -> io::Result<T> + Sync,
) -> io::Result<Vec<T>> {
    thread::scope(|scope| {
        let builder = || thread::Builder::new().stack_size(STACK_BYTES);
        let threads = clients.map(|client| builder().spawn_scoped(scope, || work(client)));
        let threads = threads.collect::<io::Result<Vec<_>>>()?;
        threads.into_iter().map(|one| joined(one.join())).collect()
    })
}

/// What a client's thread returned.
pub fn joined<T>(ended: thread::Result<io::Result<T>>) -> io::Result<T> {
    ended.unwrap_or_else(|_| fail("a client panicked"))
}

pub fn fail<T>(why: impl Into<String>) -> io::Result<T> {
    Err(io::Error::other(why.into()))
}
