//! DNS resolution on background threads.

use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::{Arc, LazyLock};
use std::thread;
use std::time::Duration;

use super::oneshot;

/// Each lookup is a thread. One that timed out stays until the system's resolver gives up, which
/// may take long.
const LOOKUPS_MAX: usize = 128;

/// Each lookup in flight holds a clone, so the references count them.
static LOOKUPS: LazyLock<Arc<()>> = LazyLock::new(Arc::default);

/// The addresses of `host:port`. The system's resolver looks the name up, on a thread of its
/// own, and each time anew: a restarted pod has another address.
///
/// # Errors
///
/// [`io::ErrorKind::TimedOut`] after `timeout`; [`io::ErrorKind::ResourceBusy`] when too many
/// lookups are in flight; the resolver's.
pub async fn resolve(name: &str, timeout: Duration) -> io::Result<Vec<SocketAddr>> {
    if let Ok(address) = name.parse() {
        return Ok(vec![address]);
    }
    let name = name.to_owned();
    let find = move || Ok(name.to_socket_addrs()?.collect());
    look_up(&LOOKUPS, timeout, find).await
}

async fn look_up<T: Send + 'static>(
    lookups: &Arc<()>,
    timeout: Duration,
    find: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let permit = Arc::clone(lookups);
    if Arc::strong_count(lookups) - 1 > LOOKUPS_MAX {
        let why = "too many names are being looked up";
        return Err(io::Error::new(io::ErrorKind::ResourceBusy, why));
    }
    let (sender, found) = oneshot::channel();
    thread::Builder::new()
        .name("resolver".to_owned())
        .spawn(move || {
            let found = find();
            // Dropped before the answer is sent, which may lead to the next lookup.
            drop(permit);
            let _ = sender.send(found);
        })?;
    match super::timeout(timeout, found).await {
        Some(Ok(found)) => found,
        Some(Err(_)) => Err(io::Error::other("the resolver's thread ended")),
        None => Err(io::ErrorKind::TimedOut.into()),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::super::{DriverChoice, run_core};
    use super::*;

    const LONG: Duration = Duration::from_secs(30);
    const SHORT: Duration = Duration::from_millis(5);

    fn here() -> SocketAddr {
        SocketAddr::from(([127, 0, 0, 1], 1))
    }

    #[test]
    fn an_address_needs_no_lookup_and_a_name_is_looked_up() {
        run_core(None, DriverChoice::Auto, async |_| {
            assert_eq!(resolve("127.0.0.1:1", LONG).await.unwrap(), [here()]);
            let found = resolve("localhost:1", LONG).await.unwrap();
            assert!(found[0].ip().is_loopback() && found[0].port() == 1);
        })
        .unwrap();
    }

    #[test]
    fn a_lookup_that_hangs_is_given_up_and_counts_until_it_ends() {
        let lookups = Arc::new(());
        let _all_but_one = vec![Arc::clone(&lookups); LOOKUPS_MAX - 1];
        run_core(None, DriverChoice::Auto, async |_| {
            let (end, ended) = mpsc::channel::<()>();
            let hung = look_up(&lookups, SHORT, move || {
                let _ = ended.recv();
                Ok(here())
            });
            assert_eq!(hung.await.unwrap_err().kind(), io::ErrorKind::TimedOut);
            let refused = look_up(&lookups, LONG, || Ok(here())).await.unwrap_err();
            assert_eq!(refused.kind(), io::ErrorKind::ResourceBusy);
            drop(end);
            while Arc::strong_count(&lookups) > LOOKUPS_MAX {
                super::super::yield_to_io().await;
            }
            assert_eq!(
                look_up(&lookups, LONG, || Ok(here())).await.unwrap(),
                here()
            );
        })
        .unwrap();
    }

    #[test]
    fn a_lookup_that_panics_is_an_error_and_counts_no_more() {
        let lookups = Arc::new(());
        let _all_but_one = vec![Arc::clone(&lookups); LOOKUPS_MAX - 1];
        run_core(None, DriverChoice::Auto, async |_| {
            assert!(
                look_up::<()>(&lookups, LONG, || panic!("planted"))
                    .await
                    .is_err()
            );
            assert_eq!(
                look_up(&lookups, LONG, || Ok(here())).await.unwrap(),
                here()
            );
        })
        .unwrap();
    }
}
