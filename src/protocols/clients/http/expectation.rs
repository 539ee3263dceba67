//! Finds the refusal of a request whose client waits for `100 Continue` (RFC 9110 section 10.1.1).

use super::router::{self, Operation};
use super::{Request, checked_route, key_requests};
use crate::auth::Scope;
use crate::clients::keyspace::keys;
use crate::commands::Outcome;
use crate::http::BodyFraming;
use crate::namespace::Namespace;
use crate::server::{ApiError, Context};
use crate::store::{Shard, TooLarge};

/// Runs the checks of [`handle`](super::handle) that need neither the body nor the key's item.
///
/// # Errors
///
/// A refusal that follows from the head alone. With its body, the request might fail for another reason first.
pub fn check(request: &Request<'_>, shard: &Shard, context: &Context<'_>) -> Result<(), ApiError> {
    let (operation, raw_key) = checked_route(request, context)?;
    let namespace = match router::in_namespace(request.head.path) {
        None => &Namespace::DEFAULT,
        Some((name, _)) => &keys::namespace(name)?,
    };
    key_requests::consistency(request.head, operation.writes(), context)?;
    use Operation::{AppendToKey, PrependToKey, PutKey};
    if !matches!(operation, PutKey | AppendToKey | PrependToKey) {
        return key_requests::no_tags(request.raw_head);
    }
    let key = key_requests::decode(raw_key)?;
    keys::check_right(context.caller, Scope::Write, namespace, &key)?;
    let key = keys::stored(namespace, &key)?;
    let life = key_requests::life(operation, request)?;
    key_requests::note_attributes(operation, namespace, request, life, context.now, &mut None)?;
    key_requests::action(operation, request, life, None, context)?;
    let bytes_max = (context.settings.value_limit.0 as usize).min(shard.charge_max_of(&key));
    match request.head.body {
        BodyFraming::Length(length) if length as usize > bytes_max => {
            let bytes = length as usize;
            Err(ApiError::of(
                &Outcome::TooLarge(TooLarge { bytes, bytes_max }),
                true,
            ))
        }
        _ => Ok(()),
    }
}
