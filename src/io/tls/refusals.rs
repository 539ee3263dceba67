//! Logs the handshakes that fail over a certificate. The other side sees only an alert, which many
//! clients report as a closed connection.

use std::cell::Cell;
use std::time::{Duration, Instant};

use rustls::{AlertDescription, Error};

use super::handshake::HandshakeError;
use super::session::SessionError;
use crate::runtime::Stream;

/// Anybody can cause a line, so each thread logs at most one in this time.
const INTERVAL: Duration = Duration::from_secs(1);

thread_local! {
    static LOGGED_AT: Cell<Option<Instant>> = const { Cell::new(None) };
    static LEFT_OUT: Cell<u64> = const { Cell::new(0) };
}

/// Logs the failure of a server's handshake, if it is about a certificate.
#[cold]
pub(super) fn log(failure: &HandshakeError, stream: Option<&Stream>) {
    let HandshakeError::Tls(SessionError::Tls(error)) = failure else {
        return;
    };
    let refused = match error {
        Error::InvalidCertificate(_) | Error::NoCertificatesPresented => "the client's",
        Error::AlertReceived(
            AlertDescription::BadCertificate
            | AlertDescription::CertificateExpired
            | AlertDescription::CertificateUnknown
            | AlertDescription::UnknownCA
            | AlertDescription::UnsupportedCertificate,
        ) => "this node's",
        _ => return,
    };
    if LOGGED_AT.get().is_some_and(|at| at.elapsed() < INTERVAL) {
        return LEFT_OUT.set(LEFT_OUT.get() + 1);
    }
    LOGGED_AT.set(Some(Instant::now()));
    let client = stream.and_then(|stream| stream.peer_addr().ok());
    let listener = stream.and_then(|stream| stream.local_addr().ok());
    tracing::warn!(
        certificate = refused,
        %error,
        client = client.map(tracing::field::display),
        port = listener.map(|address| address.port()),
        left_out = LEFT_OUT.take(),
        "a certificate was refused in a TLS handshake"
    );
}
