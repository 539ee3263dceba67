//! Connections to peers with several requests in flight.

use std::io;
use std::rc::Rc;

use hypercache::peers::dialer::{Dialer, Dialing};
use hypercache::peers::pipelined::{self, Receiver, Request, Sender};
use hypercache::runtime::{Stream, Transport, spawn};

use crate::peer_client::{LARGE, dialing};
use crate::support::{listen, on_each_driver, read_exactly};

/// Both halves of a connection, and the peer's end.
async fn connected(dialing: Dialing) -> (Sender<usize>, Receiver<usize>, Stream) {
    let (listener, address) = listen();
    let dialer = Dialer::new(dialing, address.to_string().as_str().into(), None);
    let (sender, receiver) = pipelined::open(&dialer).await.unwrap();
    (sender, receiver, listener.accept().await.unwrap().0)
}

fn request(bytes: usize) -> Request {
    Request::Whole(vec![b'r'; bytes])
}

fn answer(body: &[u8]) -> Vec<u8> {
    let head = format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n", body.len());
    [head.as_bytes(), body].concat()
}

#[test]
fn answers_come_with_the_tags_of_their_requests() {
    on_each_driver(async || {
        let (mut sender, mut receiver, mut peer) = connected(dialing()).await;
        for tag in 0..3 {
            sender.send(tag, request(10)).await;
        }
        read_exactly(&mut peer, 30).await;
        let answers = [answer(b"a"), answer(b"bc")].concat();
        peer.write_all(answers).await.0.unwrap();
        drop(peer);
        for expected in [(0, &b"a"[..]), (1, b"bc")] {
            let answer = receiver.receive().await.unwrap();
            assert_eq!((answer.tag, answer.body), expected);
        }
        assert!(receiver.receive().await.is_none());
        assert_eq!(sender.connection().take_remains().1, [2]);
    });
}

#[test]
fn a_large_request_and_a_large_answer_pass_each_other() {
    on_each_driver(async || {
        let (mut sender, mut receiver, mut peer) = connected(dialing()).await;
        spawn(async move {
            for (request_bytes, answer_bytes) in [(1, LARGE), (LARGE, 1)] {
                read_exactly(&mut peer, request_bytes).await;
                let answer = answer(&vec![0; answer_bytes]);
                peer.write_all(answer).await.0.unwrap();
            }
        });
        let (keep, _kept) = hypercache::runtime::oneshot::channel();
        spawn(async move {
            sender.send(0, request(1)).await;
            sender.send(1, request(LARGE)).await;
            assert!(keep.send(sender).is_ok());
        });
        for bytes in [LARGE, 1] {
            assert_eq!(receiver.receive().await.unwrap().body.len(), bytes);
        }
    });
}

#[test]
fn each_answer_renews_the_deadline() {
    on_each_driver(async || {
        let dialing = dialing();
        let deadlines = Rc::clone(&dialing.deadlines);
        let (mut sender, mut receiver, mut peer) = connected(dialing).await;
        for tag in 0..3 {
            sender.send(tag, request(1)).await;
        }
        for now_ms in [999, 1998] {
            deadlines.sweep(now_ms);
            peer.write_all(answer(b"")).await.0.unwrap();
            assert!(receiver.receive().await.is_some());
        }
        deadlines.sweep(2998);
        assert!(receiver.receive().await.is_none());
        let (error, tags) = sender.connection().take_remains();
        assert_eq!(
            (error.unwrap().kind(), tags),
            (io::ErrorKind::TimedOut, vec![2])
        );
    });
}
