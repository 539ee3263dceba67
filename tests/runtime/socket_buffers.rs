//! What the kernel may hold in the sockets of a core.

use std::io::ErrorKind;

use hypercache::runtime::{
    Party, SOCKET_BYTES_FREE, Stream, Transport, set_socket_allowance, set_socket_reserve, spawn,
};

use crate::support::{on_each_driver, pair, read_exactly};

const ALLOWANCE: usize = 8 << 20;
const SOCKETS: usize = 40;

/// A connection whose first end shares an allowance.
async fn bound_pair(party: Party) -> (Stream, Stream) {
    let (here, there) = pair().await;
    here.aborter().bound_buffers(party);
    (here, there)
}

/// A connection whose first end has received much, and whether its buffer has grown.
async fn busy_receiver(party: Party) -> ((Stream, Stream), bool) {
    const BYTES: usize = 4 << 20;
    let (mut here, mut there) = bound_pair(party).await;
    let first = here.aborter().receive_buffer_bytes();
    let mut left = BYTES;
    while left > 0 {
        let sent = there.write_now(&vec![1; BYTES]).unwrap();
        read_exactly(&mut here, sent).await;
        left = left.saturating_sub(sent);
    }
    let has_grown = here.aborter().receive_buffer_bytes() > first;
    ((here, there), has_grown)
}

/// Whether the kernel enlarges a buffer that it may depends on timing, so this waits for one.
async fn grown_receiver(party: Party) -> (Stream, Stream) {
    loop {
        if let (stream, true) = busy_receiver(party).await {
            return stream;
        }
    }
}

#[test]
fn receive_buffers_grow_only_within_the_allowance_of_their_party() {
    on_each_driver(async || {
        set_socket_allowance(ALLOWANCE / 8);
        let (mut pool, mut ceilings) = (Vec::new(), 0);
        // Idle sockets hold back no other, however large their buffers are.
        while ceilings < ALLOWANCE {
            let pair = grown_receiver(Party::Clients).await;
            ceilings += pair.0.aborter().receive_buffer_bytes() - SOCKET_BYTES_FREE;
            pool.push(pair);
        }
        for (_, there) in &mut pool {
            fill(there).await;
        }
        // All queues are measured only now and then.
        while busy_receiver(Party::Clients).await.1 {}
        for _ in 0..10 {
            assert!(!busy_receiver(Party::Clients).await.1);
        }
        grown_receiver(Party::Peers).await;
        drop(pool);
        grown_receiver(Party::Clients).await;
    });
}

#[test]
fn empty_receive_buffers_grow_only_within_the_reserve() {
    on_each_driver(async || {
        set_socket_allowance(ALLOWANCE);
        set_socket_reserve(1);
        let first = grown_receiver(Party::Clients).await;
        for _ in 0..10 {
            assert!(!busy_receiver(Party::Clients).await.1);
        }
        drop(first);
        grown_receiver(Party::Clients).await;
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
fn what_nobody_reads_stays_within_the_allowance() {
    on_each_driver(async || {
        set_socket_allowance(ALLOWANCE);
        let (mut pairs, mut queued) = (Vec::new(), Vec::new());
        for _ in 0..SOCKETS {
            let (mut here, there) = bound_pair(Party::Clients).await;
            queued.push(fill(&mut here).await);
            pairs.push((here, there));
        }
        assert!(queued[0] > 2 * SOCKET_BYTES_FREE, "{queued:?}");
        let most = ALLOWANCE + SOCKETS * SOCKET_BYTES_FREE;
        assert!(queued.iter().sum::<usize>() <= most, "{queued:?}");

        // A throttled socket still delivers everything.
        let (mut here, mut there) = pairs.pop().unwrap();
        let bytes = here.aborter().written() as usize + ALLOWANCE;
        spawn(async move { here.write_all(vec![1; ALLOWANCE]).await.0.unwrap() });
        read_exactly(&mut there, bytes).await;

        drop(pairs);
        let (mut here, _there) = bound_pair(Party::Clients).await;
        assert!(fill(&mut here).await > 2 * SOCKET_BYTES_FREE);
    });
}
