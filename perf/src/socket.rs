//! What the load is sent over: a connection in the clear, or one under TLS.

use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::sync::Arc;

use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ClientConnection, Stream};

pub struct Socket {
    pub tcp: TcpStream,
    pub tls: Option<Box<ClientConnection>>,
}

impl Socket {
    /// Connects and, where `tls` is given, shakes hands; blocking.
    pub fn connect(target: &str, tls: Option<&Arc<ClientConfig>>) -> io::Result<Self> {
        let mut tcp = TcpStream::connect(target)?;
        tcp.set_nodelay(true)?;
        let Some(config) = tls else {
            return Ok(Self { tcp, tls: None });
        };
        let name = ServerName::try_from("localhost").map_err(io::Error::other)?;
        let tls = ClientConnection::new(Arc::clone(config), name);
        let mut tls = Box::new(tls.map_err(io::Error::other)?);
        while tls.is_handshaking() {
            tls.complete_io(&mut tcp)?;
        }
        let tls = Some(tls);
        Ok(Self { tcp, tls })
    }
}

impl Read for Socket {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match &mut self.tls {
            None => self.tcp.read(buffer),
            Some(tls) => Stream::new(&mut **tls, &mut self.tcp).read(buffer),
        }
    }
}

impl Write for Socket {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match &mut self.tls {
            None => self.tcp.write(bytes),
            Some(tls) => Stream::new(&mut **tls, &mut self.tcp).write(bytes),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        match &mut self.tls {
            None => Ok(()),
            Some(tls) => Stream::new(&mut **tls, &mut self.tcp).flush(),
        }
    }
}
