//! Who the caller is: `/v1/me` and `/v1/me/can`.

use serde::{Serialize, Serializer};

use crate::auth::{Identity, Scope, Scopes};
use crate::http::{Query, Status};
use crate::server::response::as_text;
use crate::server::{ApiError, ResponseWriter};

#[derive(Serialize)]
struct Me<'a> {
    id: &'a str,
    #[serde(serialize_with = "names")]
    scopes: Scopes,
    #[serde(serialize_with = "capabilities")]
    capabilities: Scopes,
}

#[derive(Serialize)]
struct Can {
    capability: &'static str,
    allowed: bool,
}

fn names<S: Serializer>(scopes: &Scopes, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_seq(scopes.iter().map(Scope::name))
}

fn capabilities<S: Serializer>(scopes: &Scopes, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_seq(scopes.iter().map(Scope::capability))
}

/// Responds with the caller's identity.
pub fn me(caller: &Identity, writer: &mut ResponseWriter<'_>) {
    let me = Me {
        id: &caller.id,
        scopes: caller.scopes,
        capabilities: caller.scopes,
    };
    writer.json(Status::Ok, &me);
}

/// Responds with whether the caller has the capability named in the query.
///
/// # Errors
///
/// 400 for a missing or unknown capability.
pub fn can(
    caller: &Identity,
    query: Option<&[u8]>,
    writer: &mut ResponseWriter<'_>,
) -> Result<(), ApiError> {
    let scope = asked_capability(query)?;
    let can = Can {
        capability: scope.capability(),
        allowed: caller.scopes.contains(scope),
    };
    writer.json(Status::Ok, &can);
    Ok(())
}

fn asked_capability(query: Option<&[u8]>) -> Result<Scope, ApiError> {
    let value = Query::first(query, b"capability");
    let is_asked = |known: &Scope| Some(known.capability().as_bytes()) == value.as_deref();
    Scope::ALL.into_iter().find(is_asked).ok_or_else(|| {
        let wrong = match &value {
            Some(value) => format!("unknown capability {:?}", as_text(value)),
            None => "missing capability".to_owned(),
        };
        let known = Scope::ALL.map(Scope::capability).join(", ");
        ApiError::bad_request(format!("{wrong}, expected one of {known}"))
    })
}
