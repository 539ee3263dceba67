//! A certificate for servers, and clients that trust it.

use std::io;
use std::sync::Arc;

use hypercache_perf::servers::{Cluster, Settings};
use rustls::ClientConfig;
use rustls::client::Resumption;
use rustls::version::TLS13;

use crate::certificates::{Authority, client_config};
use crate::files::Folder;
use crate::load::Load;

pub struct Tls {
    /// The files of the certificate and of its key.
    pub cert: String,
    pub key: String,
    /// It resumes no session, so each connection has a whole handshake.
    pub client: Arc<ClientConfig>,
    _files: Folder,
}

impl Tls {
    pub fn new() -> Self {
        let (authority, files) = (Authority::new("perf"), Folder::new());
        let identity = authority.server(&["localhost"]);
        let mut client = client_config(&authority, None, &TLS13);
        Arc::make_mut(&mut client).resumption = Resumption::disabled();
        Self {
            cert: files.file("tls.crt", &identity.cert),
            key: files.file("tls.key", &identity.key),
            client,
            _files: files,
        }
    }

    /// What makes a node serve its clients under TLS.
    pub fn settings(&self) -> [(&str, &str); 2] {
        [("API_TLS_CERT", &self.cert), ("API_TLS_KEY", &self.key)]
    }
}

/// Starts a node in the clear and one under TLS, and has `work` done with the default load on each.
pub fn with_and_without<T>(
    settings: Settings,
    work: impl FnOnce([Load; 2]) -> io::Result<T>,
) -> io::Result<T> {
    let (tls, load) = (Tls::new(), Load::default());
    let clear = Cluster::start(1, &[0], settings)?;
    let secured = Cluster::start(1, &[0], &[settings, &tls.settings()].concat())?;
    let plain = load.variant("in the clear", |load| load.tls = None);
    let encrypted = load.variant("under TLS", |load| load.tls = Some(Arc::clone(&tls.client)));
    work([plain.on(&clear), encrypted.on(&secured)])
}
