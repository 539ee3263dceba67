//! A blocking connection to Redis or memcached.

use std::io::{self, ErrorKind, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::time::Duration;

use super::tls::Tls;
use crate::cli::failure::Failure;

pub trait Stream: Read + Write + Send {}

impl<S: Read + Write + Send> Stream for S {}

/// With TLS, the server must have a certificate for `host`, or for one of the `aliases`.
pub fn connect(
    (host, port): (&str, u16),
    tls: Option<&Tls>,
    aliases: &[&str],
    timeout: Duration,
) -> io::Result<Box<dyn Stream>> {
    let mut socket = Err(ErrorKind::AddrNotAvailable.into());
    for candidate in (host, port).to_socket_addrs()? {
        socket = socket.or_else(|_| TcpStream::connect_timeout(&candidate, timeout));
    }
    let socket = socket?;
    socket.set_nodelay(true)?;
    socket.set_read_timeout(Some(timeout))?;
    socket.set_write_timeout(Some(timeout))?;
    let Some(tls) = tls else {
        return Ok(Box::new(socket));
    };
    let stream = tls.start(socket, host, aliases);
    Ok(Box::new(stream.map_err(io::Error::other)?))
}

/// What an error of the connection to `server` means, which is a text such as `Redis at host:6379`.
pub fn broken(server: &str, error: &io::Error) -> Failure {
    match error.get_ref().filter(|inner| inner.is::<rustls::Error>()) {
        Some(why) => Failure::Failed(format!(
            "TLS with {server} failed: {why}. To trust it, give its CA or its self-signed certificate with \
             --source-cacert, or skip the check with --insecure. If it wants a client certificate, see --source-cert \
             and --source-key. For a destination, these options are --cacert, --cert and --key"
        )),
        None if error.kind() == ErrorKind::WouldBlock => {
            Failure::Unavailable(format!("{server} did not answer within --timeout"))
        }
        None => Failure::Unavailable(format!("cannot reach {server}: {error}")),
    }
}
