//! What connections under TLS hold on to: little while they are idle, and little of a
//! large answer that its client does not take.

use std::cell::{Cell, RefCell};
use std::io::{Read, Write};
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::Duration;

use crate::certificates::{Authority, client_config};
use crate::support::{LONG, choices, finishes};
use hypercache::runtime::{
    Deadlines, Listener, Segment, Timeouts, Transport, bind_reuseport, run_core, sleep, spawn,
    yield_to_io,
};
use hypercache::tls::{ClientAuth, Handshakes, ServerTls, TlsStream, accept, server_config};
use hypercache_test_support::allocations;
use hypercache_test_support::node::{self, connect};
use rustls::version::{TLS12, TLS13};

/// Connections of the test of idle ones.
const CONNECTIONS: usize = 100;

/// What the application reads into; not TLS's.
const BUFFER: usize = 4096;

/// What an idle connection may hold beyond that: keys, the state of the protocol and the
/// task that waits.
const IDLE_BYTES_MAX: usize = 10 << 10;

/// More than sockets buffer.
const LARGE: usize = 16 << 20;

/// What may be held of an answer while it is sent.
const SENDING_BYTES_MAX: usize = 512 << 10;

fn setup() -> (Authority, ServerTls) {
    let authority = Authority::new("authority");
    let own = authority.server(&["localhost"]);
    let (cert, key) = (own.cert.as_bytes(), own.key.as_bytes());
    let tls = server_config(cert, key, None, ClientAuth::Require).unwrap();
    (authority, tls)
}

fn listener() -> (std::net::TcpListener, SocketAddr) {
    let listener = bind_reuseport("127.0.0.1:0".parse().unwrap(), 1024).unwrap();
    let address = listener.local_addr().unwrap();
    (listener, address)
}

async fn accept_one(
    listener: &Listener,
    tls: &ServerTls,
    handshakes: &Rc<Handshakes>,
) -> TlsStream {
    let (stream, _) = listener.accept().await.unwrap();
    let deadlines = Deadlines::new(Timeouts {
        read: LONG,
        write: LONG,
        idle: LONG,
        exchange: LONG,
    });
    let watch = deadlines.watch(stream.aborter());
    accept(stream, tls, handshakes, &watch).await.unwrap()
}

#[test]
#[ignore = "slow"]
fn an_idle_connection_holds_no_buffer_of_its_own() {
    let (authority, tls) = setup();
    for version in [&TLS13, &TLS12] {
        let config = client_config(&authority, None, version);
        for choice in choices() {
            let (tls, config) = (tls.clone(), Arc::clone(&config));
            finishes(move || {
                let (listener, address) = listener();
                let (leave, left) = mpsc::channel::<()>();
                let clients = thread::spawn(move || {
                    let mut clients = Vec::new();
                    for _ in 0..CONNECTIONS {
                        let mut client =
                            node::tls(connect(&address.to_string()), "localhost", &config);
                        let mut large = vec![1; 20_000];
                        client.write_all(&large).unwrap();
                        client.read_exact(&mut large).unwrap();
                        clients.push(client);
                    }
                    let _ = left.recv();
                });
                let held = run_core(None, choice, |_| async move {
                    idle(Listener::from_std(listener).unwrap(), tls).await
                })
                .unwrap();
                drop(leave);
                clients.join().unwrap();
                println!("{held} bytes per idle connection with {version:?} on {choice:?}");
                assert!(held <= IDLE_BYTES_MAX, "{held} bytes");
            });
        }
    }
}

/// Serves the clients, and tells what each of their connections holds once all are idle.
async fn idle(listener: Listener, tls: ServerTls) -> usize {
    let handshakes = Handshakes::new(10);
    let served = Rc::new(Cell::new(0));
    let before = allocations::bytes();
    for _ in 0..CONNECTIONS {
        let mut stream = accept_one(&listener, &tls, &handshakes).await;
        let served = Rc::clone(&served);
        spawn(async move {
            let mut buffer = Vec::with_capacity(BUFFER);
            loop {
                let (read, bytes) = stream.read(buffer).await;
                if !matches!(read, Ok(count) if count > 0) {
                    return;
                }
                served.set(served.get() + bytes.len());
                let (written, mut bytes) = stream.write_all(bytes).await;
                written.unwrap();
                bytes.clear();
                buffer = bytes;
            }
        });
    }
    while served.get() < CONNECTIONS * 20_000 {
        sleep(Duration::from_millis(1)).await;
    }
    // The last one still has to come back to its read.
    for _ in 0..100 {
        yield_to_io().await;
    }
    let held = usize::try_from(allocations::bytes() - before).unwrap();
    held / CONNECTIONS - BUFFER
}

#[test]
fn an_answer_that_is_not_taken_is_not_encrypted_ahead() {
    let (authority, tls) = setup();
    let config = client_config(&authority, None, &TLS13);
    for choice in choices() {
        let (tls, config) = (tls.clone(), Arc::clone(&config));
        finishes(move || {
            let (listener, address) = listener();
            let (go_on, may_go_on) = mpsc::channel::<()>();
            let client = thread::spawn(move || {
                let mut client = node::tls(connect(&address.to_string()), "localhost", &config);
                client.write_all(b"?").unwrap();
                let mut first = [0];
                client.read_exact(&mut first).unwrap();
                may_go_on.recv().unwrap();
                let mut rest = 0;
                let mut buffer = vec![0; 1 << 20];
                while rest < LARGE - 1 {
                    rest += client.read(&mut buffer).unwrap();
                }
            });
            let peak = run_core(None, choice, |_| async move {
                let listener = Listener::from_std(listener).unwrap();
                let handshakes = Handshakes::new(10);
                let stream = accept_one(&listener, &tls, &handshakes).await;
                send(stream, go_on).await
            })
            .unwrap();
            client.join().unwrap();
            println!("{peak} bytes while sending on {choice:?}");
            assert!(peak <= SENDING_BYTES_MAX, "{peak} bytes");
        });
    }
}

/// Answers at large, and tells how much was held meanwhile beyond the answer itself.
async fn send(mut stream: TlsStream, go_on: mpsc::Sender<()>) -> usize {
    stream.read(Vec::with_capacity(1)).await.0.unwrap();
    let body: Arc<[u8]> = vec![7; LARGE - b"head".len()].into();
    let parts = vec![Segment::from(b"head".to_vec()), Segment::from(body)];
    let sent: Rc<RefCell<Option<std::io::Result<()>>>> = Rc::default();
    let done = Rc::clone(&sent);
    let before = allocations::bytes();
    allocations::reset_peak();
    spawn(async move {
        let (written, parts) = stream.write_vectored_all(parts).await;
        done.replace(Some(written));
        drop((stream, parts));
    });
    // Long enough to fill what sockets buffer, if the write went on without a reader.
    for _ in 0..50 {
        sleep(Duration::from_millis(1)).await;
    }
    assert!(sent.borrow().is_none(), "the client has taken nothing yet");
    go_on.send(()).unwrap();
    while sent.borrow().is_none() {
        sleep(Duration::from_millis(1)).await;
    }
    sent.take().unwrap().unwrap();
    usize::try_from(allocations::peak_bytes() - before).unwrap()
}

#[test]
fn short_parts_allocate_no_more_than_one_part() {
    let (authority, tls) = setup();
    let config = client_config(&authority, None, &TLS13);
    for choice in choices() {
        let (tls, config) = (tls.clone(), Arc::clone(&config));
        finishes(move || {
            let (listener, address) = listener();
            let client = thread::spawn(move || {
                let mut client = node::tls(connect(&address.to_string()), "localhost", &config);
                client.read_exact(&mut [0; 3 * 1_000]).unwrap();
            });
            let [_, whole, joined] = run_core(None, choice, |_| async move {
                let listener = Listener::from_std(listener).unwrap();
                let mut stream = accept_one(&listener, &tls, &Handshakes::new(10)).await;
                let mut calls = [0; 3];
                // The first write lets the core's buffers grow.
                for (calls, count) in calls.iter_mut().zip([10, 1, 10]) {
                    let parts = vec![Segment::from(vec![7; 1_000 / count]); count];
                    let before = allocations::calls();
                    let (written, _parts) = stream.write_vectored_all(parts).await;
                    *calls = allocations::calls() - before;
                    written.unwrap();
                }
                calls
            })
            .unwrap();
            client.join().unwrap();
            assert_eq!(joined, whole, "on {choice:?}");
        });
    }
}
