//! SASL's PLAIN mechanism (RFC 4616), the one way to log in over the binary protocol.

use crate::auth::credentials;

/// The mechanisms on offer. The others need the password itself, and a policy holds only its hash.
pub const MECHANISMS: &[u8] = b"PLAIN";

/// Clients insist on a username. With this one the password is a token, as in Redis' `AUTH`.
const NO_NAME: &[u8] = b"default";

/// Converts a login to an HTTP `Authorization` value.
///
/// # Errors
///
/// The reason why it is no PLAIN login.
pub fn authorization(mechanism: &[u8], message: &[u8]) -> Result<Vec<u8>, &'static str> {
    if mechanism != MECHANISMS {
        return Err("the only supported SASL mechanism is PLAIN");
    }
    let mut parts = message.splitn(3, |&byte| byte == 0);
    let (Some(acting_as), Some(user), Some(password)) = (parts.next(), parts.next(), parts.next())
    else {
        return Err("malformed SASL PLAIN message");
    };
    if !acting_as.is_empty() && acting_as != user {
        return Err("acting as another user is not supported");
    }
    let name = (!user.is_empty() && user != NO_NAME).then_some(user);
    Ok(credentials::field(name, password))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_login_is_a_password_or_a_token() {
        for (message, field) in [
            ("\0user\0pass", "Basic dXNlcjpwYXNz"),
            ("user\0user\0pass", "Basic dXNlcjpwYXNz"),
            ("\0default\0token", "Bearer token"),
            ("\0\0token", "Bearer token"),
        ] {
            let shown = authorization(b"PLAIN", message.as_bytes());
            assert_eq!(shown.as_deref(), Ok(field.as_bytes()), "{message:?}");
        }
    }

    #[test]
    fn other_logins_are_refused() {
        assert!(authorization(b"CRAM-MD5", b"\0user\0pass").is_err());
        assert!(authorization(b"PLAIN", b"user\0pass").is_err());
        assert!(authorization(b"PLAIN", b"admin\0user\0pass").is_err());
    }
}
