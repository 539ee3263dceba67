//! Checks the keys and namespaces that clients name, and prepares keys and values for the store.

use std::borrow::Cow;
use std::sync::Arc;

use crate::auth::{Identity, Refusal, Scope};
use crate::namespace::{NAME_BYTES_MAX, Namespace, split};
use crate::server::ApiError;
use crate::server::response::as_text;
use crate::store::{KEY_BYTES_MAX, SHARED_VALUE_BYTES, ValueIn};

/// Parses a namespace name.
///
/// # Errors
///
/// 400 for an invalid name.
pub fn namespace(name: &[u8]) -> Result<Namespace, ApiError> {
    Namespace::parse(name).ok_or_else(|| {
        ApiError::bad_request(format!(
            "invalid namespace {:?}: expected 1 to {NAME_BYTES_MAX} letters, digits, '.', '_' or '-', starting with a letter or digit",
            as_text(name)
        ))
    })
}

/// Checks that the caller has `scope` for all keys in `namespace` with the prefix `beginning`.
///
/// # Errors
///
/// 403.
#[inline]
pub fn check_right(
    caller: Option<&Identity>,
    scope: Scope,
    namespace: &Namespace,
    beginning: &[u8],
) -> Result<(), ApiError> {
    match caller {
        Some(caller) if !caller.may(scope, namespace, beginning) => {
            Err(ApiError::refused(Refusal::ForbiddenHere(scope)))
        }
        _ => Ok(()),
    }
}

/// Validates a key and returns its stored form.
///
/// # Errors
///
/// As [`check`].
#[inline(always)]
pub fn stored<'k>(namespace: &Namespace, key: &'k [u8]) -> Result<Cow<'k, [u8]>, ApiError> {
    check(namespace, key)?;
    Ok(namespace.stored(key))
}

/// Checks that a key of this namespace can be stored.
///
/// # Errors
///
/// 400 if the key is empty or too long.
#[inline]
pub fn check(namespace: &Namespace, key: &[u8]) -> Result<(), ApiError> {
    match namespace.stored_bytes(key) {
        1..=KEY_BYTES_MAX if !key.is_empty() => Ok(()),
        stored_bytes => Err(bad_length(key.len(), stored_bytes)),
    }
}

/// [`check`] for a key in stored form.
#[inline]
pub fn is_valid(stored: &[u8]) -> bool {
    stored.len() <= KEY_BYTES_MAX && !split(stored).1.is_empty()
}

#[cold]
fn bad_length(length: usize, stored_bytes: usize) -> ApiError {
    if length == 0 {
        return ApiError::bad_request("missing key");
    }
    let most = KEY_BYTES_MAX - (stored_bytes - length);
    ApiError::bad_request(format!("the key has {length} bytes, more than {most}"))
}

/// Wraps a value for a put. A large one is copied into the allocation that the store will keep.
pub fn value_in(body: &[u8]) -> ValueIn<'_> {
    if body.len() >= SHARED_VALUE_BYTES {
        ValueIn::Shared(Arc::from(body))
    } else {
        ValueIn::Bytes(body)
    }
}
