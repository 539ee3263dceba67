//! What the source or the destination of a copy is.

use std::ffi::OsStr;
use std::net::IpAddr;
use std::path::PathBuf;

use crate::cli::failure::Failure;

#[derive(Debug, PartialEq, Eq)]
pub enum Place {
    /// `None` for the node on this machine.
    Server(Option<String>),
    Redis(String),
    Memcached(String),
    File(PathBuf),
    /// Standard input or output.
    Standard,
}

impl Place {
    pub fn of(argument: &OsStr) -> Result<Self, Failure> {
        let text = argument.to_string_lossy();
        if let Some((scheme, rest)) = text.split_once("://") {
            let login = rest.rsplit_once('@').map_or("", |(login, _)| login);
            return match scheme.to_ascii_lowercase().as_str() {
                "http" | "https" => Ok(Self::Server(Some(text.into()))),
                "file" => Ok(Self::File(rest.into())),
                // These end the host, so a part of the password would be dialled or shown.
                _ if login.contains(['/', '#', '?']) => Err(Failure::Usage(
                    "the URL's user or password has a /, # or ?: write these as %2F, %23 and %3F, \
                     or give the password with --source-token or --destination-token"
                        .into(),
                )),
                "redis" | "valkey" => Ok(Self::Redis(format!("redis://{rest}"))),
                "rediss" | "valkeys" => Ok(Self::Redis(format!("rediss://{rest}"))),
                "memcached" | "memcache" => Ok(Self::Memcached(format!("memcached://{rest}"))),
                "memcacheds" => Ok(Self::Memcached(format!("memcacheds://{rest}"))),
                _ => Err(Failure::Usage(format!(
                    "{scheme}://: expected http(s)://, redis(s)://, memcached(s):// or the path of a file"
                ))),
            };
        }
        match &*text {
            "local" => Ok(Self::Server(None)),
            "-" => Ok(Self::Standard),
            "" => Err(Failure::Usage(
                "the source or the destination is empty".into(),
            )),
            // A forgotten scheme must not turn a migration into a file with an odd name.
            _ if looks_like_address(&text) => {
                let address = text.rsplit('@').next().unwrap_or_default();
                Err(Failure::Usage(format!(
                    "{address}: write http://, redis:// or memcached:// before an address, or ./ before a file"
                )))
            }
            _ => Ok(Self::File(argument.into())),
        }
    }

    /// A warning for a destination that is taken for a file, in what looks like a restore. Only DNS
    /// could tell `cache` the host from `cache` the file.
    pub fn may_mean_a_host(&self, source: &Self) -> Option<String> {
        let (Self::File(path), Self::File(_) | Self::Standard) = (self, source) else {
            return None;
        };
        let name = path.to_str()?;
        let is_file = name.contains('/') || name.ends_with(".gz") || name.ends_with(".backup");
        (!is_file).then(|| {
            format!("{name} is taken for a file; to restore to a server, write http://{name}:8080")
        })
    }
}

fn looks_like_address(text: &str) -> bool {
    let first = text.split('/').next().unwrap_or_default();
    let has_port = first
        .rsplit_once(':')
        .is_some_and(|(_, port)| port.parse::<u16>().is_ok_and(|port| port >= 80));
    // Only the whole text counts, because folders of backups are often named after hosts.
    let host = text
        .rsplit('@')
        .next()
        .unwrap_or_default()
        .to_ascii_lowercase();
    let is_host = host == "localhost"
        || host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
        || [".svc", ".cluster.local"]
            .iter()
            .any(|end| host.ends_with(end));
    let has_torn_scheme = [
        "http:",
        "https:",
        "redis:",
        "rediss:",
        "valkey:",
        "memcached:",
    ]
    .contains(&first);
    has_port || has_torn_scheme || is_host && first == text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_without_a_scheme_is_not_taken_for_a_file() {
        let place = |text: &str| Place::of(OsStr::new(text)).ok();
        for address in [
            "localhost:8080",
            "10.0.0.1:6379/2",
            "[::1]:8080",
            "ftp://host",
            "localhost",
            "user:password@10.0.0.1",
            "[::1]",
            "cache.prod.svc",
            "http:/host",
        ] {
            assert_eq!(place(address), None, "{address}");
        }
        for file in [
            "backup",
            "./localhost:8080",
            "/tmp/a:8080",
            "backup-12:30",
            "./local",
            "./localhost",
            "10.0.0.1/backup",
            "backups/cache.prod.svc",
        ] {
            assert_eq!(place(file), Some(Place::File(file.into())));
        }
    }
}
