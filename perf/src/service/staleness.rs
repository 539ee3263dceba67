//! Reads just after a write, by two more processes of the service.

use std::io;
use std::sync::atomic::{AtomicI64, Ordering};
use std::thread;
use std::time::Instant;

use hypercache_perf::connection::PATIENCE;
use hypercache_perf::{fail, joined};

use crate::client::{Client, Entry, Request};
use crate::resp::{Value, request};
use crate::stale_reads::Counts;

const KEYS: i64 = 100;

/// No value is written twice, or that of an earlier turn could pass for the new one.
static NEXT_VALUE: AtomicI64 = AtomicI64::new(0);

/// While `load` runs, one client writes a key, and another reads it as soon as the write is acknowledged.
pub fn count_stale_reads<T: Send>(
    entry: &Entry,
    waits_for: Option<usize>,
    load: impl FnOnce() -> io::Result<T> + Send,
) -> io::Result<(T, Counts)> {
    let mut writer = Client::connect(entry, |_| 1)?;
    let mut reader_entry = entry.clone();
    if let Entry::Service(nodes) = &mut reader_entry {
        // Both clients take the nodes in turn, and would always meet at the same one.
        nodes.rotate_left(1);
    }
    let mut reader = Client::connect(&reader_entry, |_| 1)?;
    thread::scope(|scope| {
        let (load, mut counts) = (scope.spawn(load), Counts::default());
        while !load.is_finished() {
            let value = NEXT_VALUE.fetch_add(1, Ordering::Relaxed);
            let key = format!("fresh:{}", value % KEYS);
            let set = Request::new((), Some(&key), request(["SET", &key, &value.to_string()]));
            let get = Request::new((), Some(&key), request(["GET", &key]));
            let is_written = matches!(ask(&mut writer, set.with_wait(waits_for))?, Value::Text(_));
            let read = ask(&mut reader, get.read_only(true))?;
            counts.check(is_written.then_some(value), &read, false, false);
        }
        Ok((joined(load.join())?, counts))
    })
}

fn ask(client: &mut Client<()>, request: Request<()>) -> io::Result<Value> {
    client.send(request, None);
    let deadline = Instant::now() + PATIENCE;
    while Instant::now() < deadline {
        if let Some(ended) = client.exchange(deadline)?.pop() {
            return Ok(ended.answered()?.1);
        }
    }
    fail("a request was not answered")
}
