//! The node on this machine, which commands use when they are given no URL.
//!
//! Its settings are taken from the environment, which `docker exec` and `kubectl exec` share with
//! the node, and from the flags of process 1 if that runs a node.

use std::ffi::{OsStr, OsString};
use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use super::access::{self, Access};
use super::failure::Failure;
use super::server::Server;
use crate::settings::security::{ListenerTls, PeerMode};
use crate::settings::{Invocation, ListenAddr, Settings};
use crate::tls::ClientAuth;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Listener {
    Clients,
    Management,
    /// Any listener that serves `/health` without asking for a certificate that we lack.
    Health,
}

/// The server at `url`, or else this listener of the local node.
pub fn server(url: Option<&str>, listener: Listener, access: &Access) -> Result<Server, Failure> {
    if let Some(url) = url.filter(|url| !url.is_empty()) {
        return Server::new(url, access);
    }
    let settings = settings()?;
    let (security, mut access) = (&settings.security, access.clone());
    let lacks_certificate = |tls: &ListenerTls| {
        let is_required = tls.client_ca.is_some() && tls.client_auth == ClientAuth::Require;
        is_required && access.cert_and_key_pem.is_none()
    };
    let (address, has_tls) = match listener {
        Listener::Clients => (&settings.api_addr, security.api_tls.is_some()),
        Listener::Health if security.mgmt_tls.as_ref().is_some_and(lacks_certificate) => {
            let tls = security.peer_tls.as_ref();
            let tls = tls.filter(|_| security.peer_tls_mode == PeerMode::Require);
            if let Some(ListenerTls {
                certificate, key, ..
            }) = tls
            {
                let certificate = access::read(certificate.setting, &certificate.path)?;
                let key = access::read(key.setting, &key.path)?;
                access.cert_and_key_pem = Some((certificate, key));
            }
            (&settings.dist_addr, tls.is_some())
        }
        Listener::Management | Listener::Health => {
            (&settings.mgmt_addr, security.mgmt_tls.is_some())
        }
    };
    // The node's own token goes only to the node itself, never to a URL.
    if access.token.is_none() && listener != Listener::Health {
        access.token = match &security.auth_token_file {
            Some(file) => Some(access::token_in(file.setting, &file.path)?),
            None => Some(security.auth_token.reveal().to_owned()).filter(|token| !token.is_empty()),
        };
    }
    // Certificates seldom name localhost, and the connection does not leave this machine.
    access.verifies_server &= access.ca_pem.is_some();
    let scheme = if has_tls { "https" } else { "http" };
    Server::new(&format!("{scheme}://{}", reachable(address)), &access)
}

fn settings() -> Result<Box<Settings>, Failure> {
    let command_line = fs::read("/proc/1/cmdline").unwrap_or_default();
    match Settings::from(node_flags(&command_line), std::env::vars_os(), "localhost") {
        Ok(Invocation::Run(settings) | Invocation::CheckConfig(settings)) => Ok(settings),
        Ok(Invocation::Help(_) | Invocation::Version) => {
            Err(Failure::Usage("no node runs here; give a URL".into()))
        }
        Err(error) => Err(Failure::Usage(format!(
            "cannot tell where the local node listens: {error}"
        ))),
    }
}

/// The flags of the node that a command line starts, perhaps through an init such as tini.
fn node_flags(command_line: &[u8]) -> Vec<OsString> {
    let words = command_line.strip_suffix(b"\0").unwrap_or(command_line);
    let words = words.split(|&byte| byte == 0).map(OsStr::from_bytes);
    let is_node = |word: &&OsStr| Path::new(word).file_name() == Some(OsStr::new("hypercache"));
    let after_program = words.skip_while(|word| !is_node(word)).skip(1);
    let flags: Vec<OsString> = after_program.map(OsStr::to_owned).collect();
    match super::command_first(&flags) {
        Some(_) => Vec::new(),
        None => flags,
    }
}

/// Where to connect to a listener of this machine.
fn reachable(address: &ListenAddr) -> ListenAddr {
    let host = match address.host.as_deref() {
        None | Some("0.0.0.0" | "::") => "localhost",
        Some(host) => host,
    };
    ListenAddr {
        host: Some(host.to_owned()),
        port: address.port,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_flags_of_process_1_count_only_if_it_runs_a_node() {
        let flags = ["--mgmt-addr", ":9000"];
        assert_eq!(node_flags(b"/hypercache\0--mgmt-addr\0:9000\0"), flags);
        assert_eq!(
            node_flags(b"/sbin/docker-init\0--\0/hypercache\0--mgmt-addr\0:9000\0"),
            flags
        );
        for other in [
            &b"/hypercache\0"[..],
            b"/hypercache\0status\0--json\0",
            b"/sbin/init\0--system\0",
            b"",
        ] {
            assert_eq!(node_flags(other), [""; 0]);
        }
    }
}
