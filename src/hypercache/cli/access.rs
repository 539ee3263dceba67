//! Credentials and TLS material, read from the files that the command line names.

use std::fs;
use std::path::Path;
use std::time::Duration;

use super::arguments::{Connection, SourceConnection};
use super::failure::Failure;
use crate::auth::{text_file, token_file};

#[derive(Clone)]
pub struct Access {
    /// A bearer token.
    pub token: Option<String>,
    pub ca_pem: Option<Vec<u8>>,
    pub cert_and_key_pem: Option<(Vec<u8>, Vec<u8>)>,
    pub verifies_server: bool,
    pub timeout: Duration,
}

impl Access {
    pub fn of(options: &Connection) -> Result<Self, Failure> {
        let ca = options.cacert.as_deref();
        let pair = options.cert.as_deref().zip(options.key_file.as_deref());
        Ok(Self {
            token: token(
                "--token-file",
                options.token_file.as_deref(),
                &options.token,
            )?,
            ca_pem: ca.map(|path| read("--cacert", path)).transpose()?,
            cert_and_key_pem: match pair {
                Some((cert, key)) => Some((read("--cert", cert)?, read("--key", key)?)),
                None => None,
            },
            verifies_server: !options.insecure,
            timeout: options.timeout,
        })
    }

    /// Replaces what is given separately for the source of a copy.
    pub fn for_source(mut self, options: &SourceConnection) -> Result<Self, Failure> {
        let file = options.source_token_file.as_deref();
        self.token = token("--source-token-file", file, &options.source_token)?.or(self.token);
        self.with_source_tls(options)
    }

    pub fn with_source_tls(mut self, options: &SourceConnection) -> Result<Self, Failure> {
        if let Some(path) = &options.source_cacert {
            self.ca_pem = Some(read("--source-cacert", path)?);
        }
        if let (Some(cert), Some(key)) = (&options.source_cert, &options.source_key) {
            let pair = (read("--source-cert", cert)?, read("--source-key", key)?);
            self.cert_and_key_pem = Some(pair);
        }
        Ok(self)
    }
}

fn token(
    flag: &str,
    file: Option<&Path>,
    given: &Option<String>,
) -> Result<Option<String>, Failure> {
    match file {
        Some(path) => token_in(flag, path).map(Some),
        None => Ok(given.clone().filter(|token| !token.is_empty())),
    }
}

/// The first token of a file in the format of `HYPERCACHE_AUTH_TOKEN_FILE`.
pub fn token_in(flag: &str, path: &Path) -> Result<String, Failure> {
    first_token(&read(flag, path)?).map_err(|error| Failure::Usage(format!("{flag}: {error}")))
}

/// Reads a token file as a node does.
pub fn first_token(file: &[u8]) -> Result<String, String> {
    let tokens = token_file::parse(&text_file::decode(file)?, &mut Vec::new())?;
    Ok(tokens.into_iter().next().unwrap_or_default())
}

/// The passwords to try with Redis or memcached. They never include `--token`, which is for hypercache alone.
pub fn passwords(
    flag: &str,
    file: Option<&Path>,
    given: Option<&str>,
) -> Result<Vec<Vec<u8>>, Failure> {
    Ok(match (file, given) {
        (Some(path), _) => passwords_in(&read(flag, path)?),
        (None, Some(password)) if !password.is_empty() => vec![password.into()],
        (None, _) => Vec::new(),
    })
}

pub fn source_passwords(options: &SourceConnection) -> Result<Vec<Vec<u8>>, Failure> {
    let file = options.source_token_file.as_deref();
    passwords("--source-token-file", file, options.source_token.as_deref())
}

/// What a file may mean: all of its text or of its bytes but the last line break, or else the first
/// token of a token file.
fn passwords_in(file: &[u8]) -> Vec<Vec<u8>> {
    let whole = |bytes: &[u8]| {
        let bytes = bytes.strip_suffix(b"\n").unwrap_or(bytes);
        bytes.strip_suffix(b"\r").unwrap_or(bytes).to_vec()
    };
    let text = text_file::decode(file).ok().map(|it| whole(it.as_bytes()));
    let token = first_token(file).ok().map(String::into_bytes);
    let mut passwords = Vec::from_iter([Some(whole(file)), text, token].into_iter().flatten());
    passwords.dedup();
    passwords
}

/// The error leaves the path out: it may be the secret itself, given in place of its path.
pub fn read(flag: &str, path: &Path) -> Result<Vec<u8>, Failure> {
    fs::read(path).map_err(|error| Failure::Usage(format!("{flag}: cannot read the file: {error}")))
}
