//! Authentication with AUTH and HELLO.
//!
//! A name and password become HTTP `Basic` credentials, and a password alone becomes a `Bearer`
//! token, so sessions and policies handle only one format.

use super::parser::Args;
use super::reply::{Error, Resp};
use crate::auth::credentials::{CREDENTIALS_BYTES_MAX, field};
use crate::server::ApiError;

/// The username that clients send when configured with only a password.
const NO_NAME: &[u8] = b"default";

/// The maximum length of a connection name. A hostname fits.
pub const CLIENT_NAME_BYTES_MAX: usize = 256;

/// The arguments of HELLO.
pub struct Hello<'a> {
    /// The protocol version to switch to.
    pub resp: Option<Resp>,
    /// A name for the connection.
    pub name: Option<&'a [u8]>,
    /// A user and a password.
    credentials: Option<(&'a [u8], &'a [u8])>,
}

impl<'a> Hello<'a> {
    /// Parses the arguments.
    ///
    /// # Errors
    ///
    /// For an unsupported protocol version or an invalid option.
    pub fn parse(args: Args<'a>) -> Result<Self, Error> {
        let mut hello = Self {
            resp: match args.get(1) {
                b"" if args.len() == 1 => None,
                b"2" => Some(Resp::V2),
                b"3" => Some(Resp::V3),
                _ => return Err(Error::coded("NOPROTO", "unsupported protocol version")),
            },
            name: None,
            credentials: None,
        };
        let mut rest = args.from(2);
        while let Some(option) = rest.next() {
            let mut next = || rest.next().ok_or_else(Error::syntax);
            match option.to_ascii_uppercase().as_slice() {
                b"AUTH" => hello.credentials = Some((next()?, next()?)),
                b"SETNAME" => hello.name = Some(client_name(next()?)?),
                _ => return Err(Error::syntax()),
            }
        }
        Ok(hello)
    }
}

/// Validates a connection name.
///
/// # Errors
///
/// If it is too long.
pub fn client_name(name: &[u8]) -> Result<&[u8], Error> {
    match name.len() {
        ..=CLIENT_NAME_BYTES_MAX => Ok(name),
        _ => Err(Error::new(format!(
            "the client name is longer than {CLIENT_NAME_BYTES_MAX} bytes"
        ))),
    }
}

/// Extracts the credentials of AUTH or HELLO, if any, as an HTTP `Authorization` value.
///
/// # Errors
///
/// If the arguments are invalid or too long.
pub fn credentials(args: Args<'_>) -> Result<Option<Vec<u8>>, Error> {
    let shown = match args.len() {
        _ if !args.get(0).eq_ignore_ascii_case(b"AUTH") => Hello::parse(args)?.credentials,
        2 => Some((NO_NAME, args.get(1))),
        3 => Some((args.get(1), args.get(2))),
        _ => return Err(Error::syntax()),
    };
    let Some((user, password)) = shown else {
        return Ok(None);
    };
    if user.len() + password.len() > CREDENTIALS_BYTES_MAX {
        return Err(Error::new(format!(
            "username and password together exceed {CREDENTIALS_BYTES_MAX} bytes"
        )));
    }
    let name = (user != NO_NAME).then_some(user);
    Ok(Some(field(name, password)))
}

/// Interprets an access error during login. Valid credentials that only lack a scope succeed.
///
/// # Errors
///
/// WRONGPASS for invalid credentials. Other errors pass through.
pub fn check(error: ApiError) -> Result<(), Error> {
    match error.code {
        "FORBIDDEN" => Ok(()),
        "UNAUTHORIZED" => Err(Error::coded("WRONGPASS", error.message)),
        _ => Err(error.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::redis::parser::Parser;

    fn shown(request: &[u8]) -> Result<Option<String>, Error> {
        let mut parser = Parser::default();
        parser.parse(request, 10_000).unwrap();
        let shown = credentials(parser.args(request))?;
        Ok(shown.map(|shown| String::from_utf8(shown).unwrap()))
    }

    #[test]
    fn a_name_makes_a_password_and_no_name_a_token() {
        for (request, expected) in [
            (&b"AUTH ann secret\r\n"[..], Some("Basic YW5uOnNlY3JldA==")),
            (b"AUTH token\r\n", Some("Bearer token")),
            (b"AUTH default token\r\n", Some("Bearer token")),
            (
                b"HELLO 3 AUTH default token SETNAME x\r\n",
                Some("Bearer token"),
            ),
            (
                b"hello 3 setname x auth ann secret\r\n",
                Some("Basic YW5uOnNlY3JldA=="),
            ),
            (b"HELLO 3\r\n", None),
            (b"HELLO 3 SETNAME auth\r\n", None),
        ] {
            assert_eq!(shown(request).unwrap().as_deref(), expected);
        }
        assert_eq!(shown(b"HELLO 3 AUTH ann\r\n"), Err(Error::syntax()));
        let request = format!("*2\r\n$4\r\nAUTH\r\n$4097\r\n{}\r\n", "x".repeat(4097));
        assert!(shown(request.as_bytes()).is_err());
    }
}
