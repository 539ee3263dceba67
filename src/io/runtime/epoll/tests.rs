//! What only this driver could get wrong. `tests/runtime` has what all drivers must do alike.

use std::cell::Cell;
use std::future::poll_fn;
use std::io::Write;
use std::net::{TcpListener, TcpStream};
use std::pin::pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use super::{Executor, Socket};
use crate::runtime::{self, DriverChoice, oneshot};

fn run(test: impl Future<Output = ()>) {
    let guarded = |_| runtime::timeout(Duration::from_secs(30), test);
    runtime::run_core(None, DriverChoice::Epoll, guarded)
        .unwrap()
        .expect("it hangs");
}

fn pair() -> (TcpStream, Socket) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
    client.set_nodelay(true).unwrap();
    let accepted = listener.accept().unwrap().0.into();
    (
        client,
        Socket::new(accepted, Executor::current().unwrap().reactor()).unwrap(),
    )
}

async fn read(socket: &Socket) -> Vec<u8> {
    let mut buf = Vec::with_capacity(8);
    socket.read(&mut buf).await.unwrap();
    buf
}

#[test]
fn a_drained_socket_is_not_read_before_its_next_event() {
    run(async {
        let (mut client, socket) = pair();
        client.write_all(b"a").unwrap();
        assert_eq!(read(&socket).await, b"a");
        client.write_all(b"b").unwrap();
        let mut next = pin!(read(&socket));
        assert!(
            next.as_mut()
                .poll(&mut Context::from_waker(Waker::noop()))
                .is_pending()
        );
        assert_eq!(next.await, b"b");
    });
}

#[test]
fn an_end_that_comes_with_the_data_is_seen() {
    run(async {
        let (mut client, socket) = pair();
        client.write_all(b"a").unwrap();
        drop(client);
        assert_eq!(read(&socket).await, b"a");
        assert_eq!(read(&socket).await, b"");
    });
}

#[test]
fn urgent_data_hides_nothing_behind_it() {
    run(async {
        let (mut client, socket) = pair();
        socket2::SockRef::from(&client)
            .send_out_of_band(b"a!")
            .unwrap();
        client.write_all(b"b").unwrap();
        assert_eq!(read(&socket).await, b"a");
        assert_eq!(read(&socket).await, b"b");
    });
}

#[test]
fn the_waker_of_an_ended_task_wakes_no_other() {
    run(async {
        let (sender, old) = oneshot::channel();
        runtime::spawn(async {
            sender
                .send(poll_fn(|it| Poll::Ready(it.waker().clone())).await)
                .unwrap()
        });
        let old = old.await.unwrap();
        let polls = Rc::new(Cell::new(0));
        let counted = Rc::clone(&polls);
        runtime::spawn(poll_fn(move |_| {
            counted.set(counted.get() + 1);
            Poll::Pending
        }));
        runtime::yield_to_io().await;
        old.wake();
        runtime::yield_to_io().await;
        assert_eq!(polls.get(), 1);
    });
}

#[test]
fn a_task_that_wakes_itself_starves_no_timer() {
    run(async {
        runtime::spawn(poll_fn(|context| {
            context.waker().wake_by_ref();
            Poll::Pending
        }));
        runtime::sleep(Duration::from_millis(1)).await;
    });
}
