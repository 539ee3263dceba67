//! Accepts connections, on every listener.

use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use crate::runtime::{self, Deadlines, Listener, Stream, Watch};

/// How long to wait after the kernel had no resources to accept.
const PAUSE: Duration = Duration::from_millis(50);

/// Accepts until the listener is closed.
pub async fn accept(
    listener: Listener,
    name: &'static str,
    mut serve: impl AsyncFnMut(Stream, SocketAddr),
) {
    loop {
        match listener.accept().await {
            Ok((stream, from)) => serve(stream, from).await,
            // The listener was closed (accept(2)).
            Err(error) if error.raw_os_error() == Some(libc::EINVAL) => return,
            // The client gave up before it was accepted.
            Err(error)
                if matches!(error.raw_os_error(), Some(libc::ECONNABORTED | libc::EINTR)) => {}
            Err(error) => {
                tracing::warn!(%error, listener = name, "accept failed");
                runtime::sleep(PAUSE).await;
            }
        }
    }
}

/// Watches a new connection on a listener that peers or kubelets must always reach. If there are as
/// many as allowed, the one that has been idle longest is closed for it; `None` if none is idle.
pub async fn make_room(
    deadlines: &Rc<Deadlines>,
    connections_max: usize,
    stream: &Stream,
) -> Option<Watch> {
    let is_full = deadlines.open() >= connections_max;
    let has_room = deadlines.make_room(connections_max);
    let watch = has_room.then(|| deadlines.watch(stream.aborter()));
    if is_full {
        // Lets the closed connection end before the next one is accepted.
        runtime::yield_to_io().await;
    }
    watch
}
