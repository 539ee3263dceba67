//! What the kernel may hold in the sockets of a core.

use std::io::ErrorKind;

use hypercache::runtime::{Party, SOCKET_BYTES_FREE, Stream, Transport, set_socket_room, spawn};

use crate::support::{on_each_driver, pair, read_exactly};

const QUEUED_MAX: usize = 8 << 20;
/// Any growth of a buffer uses it up.
const TINY_ROOM: usize = 16;
const SOCKETS: usize = 40;
const RECEIVERS_MAX: usize = 200;

/// A connection whose first end shares the room.
async fn bound_pair(party: Party) -> (Stream, Stream) {
    let (here, there) = pair().await;
    here.aborter().bound_buffers(party);
    (here, there)
}

/// Has the first end receive so many bytes, in large reads.
async fn receive((here, there): &mut (Stream, Stream), mut bytes: usize) {
    while bytes > 0 {
        let sent = there.write_now(&vec![1; bytes]).unwrap();
        read_exactly(here, sent).await;
        bytes -= sent;
    }
}

/// A connection whose first end has received much, and whether its buffer has grown.
async fn busy_receiver(party: Party) -> ((Stream, Stream), bool) {
    let mut pair = bound_pair(party).await;
    let first = pair.0.aborter().receive_buffer_bytes();
    receive(&mut pair, 4 << 20).await;
    let has_grown = pair.0.aborter().receive_buffer_bytes() > first;
    (pair, has_grown)
}

/// Connections that have each received one request that is large enough to unlock a buffer.
async fn idle_pool() -> Vec<(Stream, Stream)> {
    let mut pool = Vec::new();
    for _ in 0..SOCKETS {
        let mut pair = bound_pair(Party::Clients).await;
        receive(&mut pair, 50_000).await;
        receive(&mut pair, 20_000).await;
        pool.push(pair);
    }
    pool
}

/// Whether the kernel enlarges a buffer that it may depends on timing, so this waits for one.
async fn grown_receiver(party: Party) -> (Stream, Stream) {
    for _ in 0..RECEIVERS_MAX {
        if let (stream, true) = busy_receiver(party).await {
            return stream;
        }
    }
    panic!("the kernel has enlarged none of {RECEIVERS_MAX} buffers");
}

#[test]
fn receive_buffers_grow_only_within_the_room_of_their_party() {
    on_each_driver(async || {
        set_socket_room(TINY_ROOM);
        let first = grown_receiver(Party::Clients).await;
        for _ in 0..10 {
            assert!(!busy_receiver(Party::Clients).await.1);
        }
        grown_receiver(Party::Peers).await;
        drop(first);
        grown_receiver(Party::Clients).await;
    });
}

#[test]
fn an_idle_pool_leaves_the_room_to_a_new_connection_and_then_cannot_grow() {
    on_each_driver(async || {
        set_socket_room(TINY_ROOM);
        let pool = idle_pool().await;
        let _new = grown_receiver(Party::Clients).await;
        for mut pair in pool {
            let first = pair.0.aborter().receive_buffer_bytes();
            receive(&mut pair, 1 << 20).await;
            assert_eq!(pair.0.aborter().receive_buffer_bytes(), first);
        }
    });
}

#[test]
fn receive_buffers_and_send_queues_share_the_room() {
    on_each_driver(async || {
        set_socket_room(usize::MAX / 2);
        let (mut pool, mut sizes) = (Vec::new(), 0);
        while sizes < QUEUED_MAX {
            let pair = grown_receiver(Party::Peers).await;
            sizes += pair.0.aborter().receive_buffer_bytes() - SOCKET_BYTES_FREE;
            pool.push(pair);
        }
        set_socket_room(QUEUED_MAX);
        let (mut here, _there) = bound_pair(Party::Clients).await;
        assert!(fill(&mut here).await <= QUEUED_MAX / 16 + 2 * SOCKET_BYTES_FREE);
    });
}

/// Writes until the socket takes no more. Returns how much the kernel holds then.
async fn fill(stream: &mut Stream) -> usize {
    let piece = vec![1; 100_000];
    loop {
        let bytes = stream.pace(piece.len()).await;
        if let Err(error) = stream.write_now(&piece[..bytes]) {
            assert_eq!(error.kind(), ErrorKind::WouldBlock);
            let socket = stream.aborter();
            return (socket.written() - socket.delivered()) as usize;
        }
    }
}

#[test]
fn what_nobody_reads_stays_within_a_quarter_of_the_room() {
    on_each_driver(async || {
        set_socket_room(4 * QUEUED_MAX);
        let (mut pairs, mut queued) = (Vec::new(), Vec::new());
        for _ in 0..SOCKETS {
            let (mut here, there) = bound_pair(Party::Clients).await;
            queued.push(fill(&mut here).await);
            pairs.push((here, there));
        }
        assert!(queued[0] > 2 * SOCKET_BYTES_FREE, "{queued:?}");
        let most = QUEUED_MAX + SOCKETS * SOCKET_BYTES_FREE;
        assert!(queued.iter().sum::<usize>() <= most, "{queued:?}");

        // A throttled socket still delivers everything.
        let (mut here, mut there) = pairs.pop().unwrap();
        let bytes = here.aborter().written() as usize + QUEUED_MAX;
        spawn(async move { here.write_all(vec![1; QUEUED_MAX]).await.0.unwrap() });
        read_exactly(&mut there, bytes).await;

        drop(pairs);
        let (mut here, _there) = bound_pair(Party::Clients).await;
        assert!(fill(&mut here).await > 2 * SOCKET_BYTES_FREE);
    });
}
