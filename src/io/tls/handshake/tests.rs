use std::net::TcpStream;
use std::time::Duration;

use super::*;

use crate::runtime::{Deadlines, DriverChoice, Listener, Timeouts, bind_reuseport, run_core};

const READ_MS: u64 = 1000;

fn deadlines() -> Rc<Deadlines> {
    let long = Duration::from_secs(3600);
    Deadlines::new(Timeouts {
        read: Duration::from_millis(READ_MS),
        write: long,
        idle: long,
        exchange: long,
    })
}

#[test]
fn who_is_too_late_when_its_turn_comes_takes_no_step() {
    run_core(None, DriverChoice::Auto, |_| async {
        let listener = bind_reuseport("127.0.0.1:0".parse().unwrap(), 1024).unwrap();
        let _client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let listener = Listener::from_std(listener).unwrap();
        let (stream, _) = listener.accept().await.unwrap();
        let (deadlines, handshakes) = (deadlines(), Handshakes::new(1));
        let watch = deadlines.watch(stream.aborter());
        watch.wait_for(Wait::Handshake);

        let steps = Cell::new(0);
        let step = || {
            steps.set(steps.get() + 1);
            Ok(())
        };
        handshakes.step(Stage::New, &watch, step).await.unwrap();
        assert_eq!(steps.get(), 1);

        // The core rests until the time is over.
        let pause = Duration::from_millis(20);
        handshakes.paused_until.set(Instant::now() + pause);
        runtime::spawn({
            let deadlines = Rc::clone(&deadlines);
            async move {
                runtime::sleep(pause / 4).await;
                deadlines.sweep(READ_MS);
            }
        });
        let late = handshakes.step(Stage::New, &watch, step).await;
        assert!(matches!(late, Err(HandshakeError::TimedOut)), "{late:?}");
        assert_eq!(steps.get(), 1);

        // The next one is in time.
        let watch = deadlines.watch(stream.aborter());
        watch.wait_for(Wait::Handshake);
        handshakes.step(Stage::New, &watch, step).await.unwrap();
        assert_eq!(steps.get(), 2);
    })
    .unwrap();
}

#[test]
fn however_short_the_steps_they_take_half_of_the_time_at_most() {
    for took in [30, 100, 300, 999, 1_000, 2_700].map(Duration::from_micros) {
        let start = Instant::now();
        let (mut now, mut until, mut stepped) = (start, start, Duration::ZERO);
        while now - start < Duration::from_secs(1) {
            // Rests are whole milliseconds.
            now += Duration::from_millis((until - now).as_millis() as u64);
            until = paused_until(until, now, now + took);
            now += took;
            stepped += took;
        }
        let share = stepped.as_secs_f64() / (now - start).as_secs_f64();
        assert!(
            (0.45..0.51).contains(&share),
            "{share} in steps of {took:?}"
        );
    }
}

/// Runs a test with a core's handshakes, whose next turn comes after a pause.
fn in_a_pause(test: impl AsyncFnOnce(Rc<Handshakes>, Rc<Deadlines>, Watch, TcpStream) + 'static) {
    run_core(None, DriverChoice::Auto, |_| async {
        let listener = bind_reuseport("127.0.0.1:0".parse().unwrap(), 1024).unwrap();
        let client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let listener = Listener::from_std(listener).unwrap();
        let (stream, _) = listener.accept().await.unwrap();
        let (deadlines, handshakes) = (deadlines(), Handshakes::new(1));
        let watch = deadlines.watch(stream.aborter());
        watch.wait_for(Wait::Handshake);
        handshakes.paused_until.set(Instant::now() + 2 * PAUSE_MIN);
        test(handshakes, deadlines, watch, client).await;
    })
    .unwrap();
}

/// Moves the time on as soon as the caller waits.
fn sweep_meanwhile(deadlines: &Rc<Deadlines>, now_ms: u64) {
    let deadlines = Rc::clone(deadlines);
    runtime::spawn(async move { deadlines.sweep(now_ms) });
}

#[test]
fn begun_handshakes_go_first_and_new_ones_from_both_ends() {
    in_a_pause(async |handshakes, _, watch, _client| {
        let (watch, order) = (Rc::new(watch), Rc::new(RefCell::new(Vec::new())));
        let (new, begun) = (Stage::New, Stage::Begun);
        // No turn is given out before all wait.
        handshakes.scheduling.set(true);
        for (number, stage) in [new, new, new, begun, new, begun].into_iter().enumerate() {
            let (own, watch, order) = (handshakes.clone(), watch.clone(), order.clone());
            runtime::spawn(async move {
                let step = || {
                    order.borrow_mut().push(number);
                    Ok(())
                };
                own.step(stage, &watch, step).await.unwrap();
            });
        }
        while handshakes.waiting.borrow().begun.len() < 2 {
            runtime::yield_to_io().await;
        }
        handshakes.schedule().await;
        assert_eq!(*order.borrow(), [3, 5, 0, 4, 1, 2]);
    });
}

#[test]
fn a_handshake_gets_back_the_time_that_it_has_waited() {
    in_a_pause(async |handshakes, deadlines, watch, _client| {
        sweep_meanwhile(&deadlines, READ_MS - 1);
        let step = handshakes.step(Stage::New, &watch, || Ok(()));
        step.await.unwrap();
        deadlines.sweep(2 * READ_MS - 2);
        assert_eq!(watch.expired(), None);
        deadlines.sweep(2 * READ_MS - 1);
        assert_eq!(watch.expired(), Some(Wait::Handshake));
    });
}

#[test]
fn a_client_that_has_given_up_costs_no_step() {
    in_a_pause(async |handshakes, deadlines, watch, client| {
        drop(client);
        while !watch.socket().is_at_end() {
            runtime::yield_to_io().await;
        }
        sweep_meanwhile(&deadlines, 1);
        let step = handshakes.step(Stage::New, &watch, || unreachable!());
        assert!(matches!(step.await, Err(HandshakeError::Closed)));
    });
}
