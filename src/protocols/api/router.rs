//! The client listener's route table.
//!
//! Tests check the OpenAPI document against [`ENDPOINTS`]. Paths are matched before decoding:
//! `/v1/cache/%6Beys` is the key `keys` while `GET /v1/cache/keys` lists keys. So only the first spelling
//! can create that key ([`check_readable`]).
//!
//! A slash is part of the key unless the path is a batch or ends in one of [`CHANGES`]. Those are
//! routes for every method, so that a wrong method gets 405 instead of touching another key.
//!
//! `/v1/ns/{namespace}/cache/` maps to the same endpoints as `/v1/cache/`.

use crate::auth::Scope;
use crate::http::Method;
use crate::server::ApiError;
use crate::server::parameters::Meaning::{self, Condition, Filter, Namespace, Tags, Ttl};
use crate::server::routes::{self, Endpoint};

/// One operation of the client API.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    /// `GET /v1/cache/{key}`
    GetKey,
    /// `PUT /v1/cache/{key}`
    PutKey,
    /// `HEAD /v1/cache/{key}`
    HeadKey,
    /// `DELETE /v1/cache/{key}`
    DeleteKey,
    /// `PATCH /v1/cache/{key}`
    TouchKey,
    /// `POST /v1/cache/{key}/add`
    AddToKey,
    /// `POST /v1/cache/{key}/append`
    AppendToKey,
    /// `POST /v1/cache/{key}/prepend`
    PrependToKey,
    /// `GET /v1/cache/keys`
    ListKeys,
    /// `POST /v1/cache/batch/get`
    BatchGet,
    /// `POST /v1/cache/batch/put`
    BatchPut,
    /// `POST /v1/cache/batch/delete`
    BatchDelete,
    /// `POST /v1/invalidate`
    Invalidate,
    /// `GET /v1/scan`
    Scan,
    /// `POST /v1/export`
    Export,
    /// `POST /v1/import`
    Import,
    /// `GET /v1/owners/{key}`
    Owners,
    /// `GET /v1/me`
    Me,
    /// `GET /v1/me/can`
    MeCan,
    /// `GET /cluster/members`
    Members,
    /// `GET /healthz`
    Liveness,
    /// `GET /v1/openapi.yaml`
    OpenApi,
}

impl Operation {
    /// Whether the operation modifies data.
    #[inline]
    pub fn writes(self) -> bool {
        use Operation::*;
        self.is_on_key() && !matches!(self, GetKey | HeadKey)
            || matches!(self, BatchPut | BatchDelete | Invalidate | Import)
    }

    /// Whether the handler checks access per key. Other operations need their scope for all keys.
    #[inline]
    pub fn checks_keys(self) -> bool {
        use Operation::*;
        self.is_on_key()
            || matches!(
                self,
                ListKeys | BatchGet | BatchPut | BatchDelete | Invalidate | Scan | Export | Import
            )
    }

    /// Whether the operation is a single-key command. Relies on the order of the variants.
    #[inline]
    pub fn is_on_key(self) -> bool {
        self as u8 <= Self::PrependToKey as u8
    }
}

/// The result of routing a request.
pub type Route<'r> = routes::Route<'r, Operation>;

const CACHE_PATH: &[u8] = b"/v1/cache/";
const KEY_PATH: &str = "/v1/cache/{key}";
const OWNERS_PATH: &str = "/v1/owners/{key}";
/// The suffixes that can follow a key, each with its path in [`ENDPOINTS`].
const CHANGES: [(&[u8], &str); 3] = [
    (b"/add", "/v1/cache/{key}/add"),
    (b"/append", "/v1/cache/{key}/append"),
    (b"/prepend", "/v1/cache/{key}/prepend"),
];

const READ: Option<Scope> = Some(Scope::Read);
const WRITE: Option<Scope> = Some(Scope::Write);
const OPEN: Option<Scope> = None;

const READS: &[Meaning] = &[Namespace];
const STORES: &[Meaning] = &[Ttl, Condition, Namespace, Tags];
const DELETES: &[Meaning] = &[Condition, Namespace];
const SELECTS: &[Meaning] = &[Filter, Namespace, Tags];

/// All client endpoints. The two busiest must come first: the router refers to them by index.
pub static ENDPOINTS: [Endpoint<Operation>; 22] = {
    use Method::{Delete, Get, Head, Patch, Post, Put};
    use Operation::*;
    [
        Endpoint::new(Get, KEY_PATH, GetKey, READ)
            .guarding(READS)
            .taking(&["lease", "wait", "refresh", "as"]),
        Endpoint::new(Put, KEY_PATH, PutKey, WRITE)
            .guarding(STORES)
            .taking(&["ttl", "stale", "keep"]),
        Endpoint::new(Head, KEY_PATH, HeadKey, READ).guarding(READS),
        Endpoint::new(Delete, KEY_PATH, DeleteKey, WRITE).guarding(DELETES),
        Endpoint::new(Patch, KEY_PATH, TouchKey, WRITE)
            .guarding(STORES)
            .taking(&["ttl"]),
        Endpoint::new(Post, CHANGES[0].1, AddToKey, WRITE)
            .guarding(STORES)
            .taking(&["by", "initial", "min", "max", "ttl"]),
        Endpoint::new(Post, CHANGES[1].1, AppendToKey, WRITE).guarding(STORES),
        Endpoint::new(Post, CHANGES[2].1, PrependToKey, WRITE).guarding(STORES),
        Endpoint::new(Get, "/v1/cache/keys", ListKeys, READ)
            .guarding(SELECTS)
            .taking(&["q", "cursor", "limit", "max"]),
        Endpoint::new(Post, "/v1/cache/batch/get", BatchGet, READ).guarding(READS),
        Endpoint::new(Post, "/v1/cache/batch/put", BatchPut, WRITE).guarding(STORES),
        Endpoint::new(Post, "/v1/cache/batch/delete", BatchDelete, WRITE).guarding(DELETES),
        Endpoint::new(Post, "/v1/invalidate", Invalidate, WRITE).guarding(SELECTS),
        Endpoint::new(Get, "/v1/scan", Scan, READ)
            .guarding(SELECTS)
            .taking(&["cursor", "partitions", "match", "namespace"]),
        Endpoint::new(Post, "/v1/export", Export, READ).guarding(READS),
        Endpoint::new(Post, "/v1/import", Import, WRITE)
            .guarding(STORES)
            .taking(&["overwrite", "head"]),
        Endpoint::new(Get, OWNERS_PATH, Owners, READ).guarding(READS),
        Endpoint::new(Get, "/v1/me", Me, READ),
        Endpoint::new(Get, "/v1/me/can", MeCan, READ).taking(&["capability"]),
        Endpoint::new(Get, "/cluster/members", Members, READ),
        Endpoint::new(Get, "/healthz", Liveness, OPEN),
        Endpoint::new(Get, "/v1/openapi.yaml", OpenApi, OPEN),
    ]
};

#[inline]
pub fn route(method: Method, path: &[u8]) -> Route<'_> {
    if let Some(below) = path.strip_prefix(CACHE_PATH) {
        if let Some(route) = route_on_key(method, below) {
            return route;
        }
    } else if let Some((_, below)) = in_namespace(path) {
        return route_in_namespace(method, below);
    } else if let Some(key) = path.strip_prefix(b"/v1/owners/".as_slice()) {
        return routes::find(&ENDPOINTS, method, OWNERS_PATH.as_bytes(), key);
    }
    routes::find(&ENDPOINTS, method, path, b"")
}

/// Routes a single-key request; `below` is the path after [`CACHE_PATH`]. Always inlined, because
/// this is the hot path.
#[inline(always)]
fn route_on_key(method: Method, below: &[u8]) -> Option<Route<'_>> {
    if below == b"keys" && method == Method::Get {
        return None;
    }
    if below.contains(&b'/') {
        return route_with_slash(method, below);
    }
    Some(whole_key(method, below))
}

#[inline(always)]
fn whole_key(method: Method, key: &[u8]) -> Route<'_> {
    match method {
        Method::Get => Route::Found(&ENDPOINTS[0], key),
        Method::Put => Route::Found(&ENDPOINTS[1], key),
        _ => routes::find(&ENDPOINTS, method, KEY_PATH.as_bytes(), key),
    }
}

/// `None` for a batch.
fn route_with_slash(method: Method, below: &[u8]) -> Option<Route<'_>> {
    if matches!(below, b"batch/get" | b"batch/put" | b"batch/delete") {
        return None;
    }
    let change = CHANGES.iter().find_map(|(suffix, path)| {
        let key = below.strip_suffix(*suffix)?;
        Some(routes::find(&ENDPOINTS, method, path.as_bytes(), key))
    });
    Some(change.unwrap_or_else(|| whole_key(method, below)))
}

/// Refuses to store a value under a spelling that a GET takes for the listing.
///
/// # Errors
///
/// 400, with the spelling that works.
#[inline]
pub fn check_readable(operation: Operation, raw_key: &[u8]) -> Result<(), ApiError> {
    use Operation::{AddToKey, AppendToKey, PrependToKey, PutKey};
    match (raw_key, operation) {
        (b"keys", PutKey | AddToKey | AppendToKey | PrependToKey) => Err(ApiError::bad_request(
            "a GET of the key \"keys\" would list all keys: write it as %6Beys in the path, or use the batch routes; nothing was changed",
        )),
        _ => Ok(()),
    }
}

/// Adds to the refusal of a route how to reach the key that its path hides.
#[cold]
pub fn with_advice(mut error: ApiError, route: Route<'_>) -> ApiError {
    let path = route.path();
    if path != KEY_PATH && path.as_bytes().starts_with(CACHE_PATH) {
        let advice = "if you mean a key, write its last slash as %2F";
        error.message = format!("{} on {path}; {advice}", error.message).into();
    }
    error
}

/// Adds to the refusal of `/` where a browser finds the dashboard. The port is 0 if the kernel has chosen it.
#[cold]
pub fn with_way_to_dashboard(mut error: ApiError, port: u16) -> ApiError {
    let way = "this is the client port, and the dashboard is on the management port";
    error.message = match port {
        0 => format!("{}; {way}", error.message),
        port => format!("{}; {way}, {port}", error.message),
    }
    .into();
    error
}

#[cold]
fn route_in_namespace(method: Method, below: &[u8]) -> Route<'_> {
    route_on_key(method, below).unwrap_or_else(|| {
        let path = [CACHE_PATH, below].concat();
        routes::find(&ENDPOINTS, method, &path, b"")
    })
}

/// Splits `/v1/ns/{namespace}/cache/{rest}` into the namespace and the rest.
#[inline]
pub fn in_namespace(path: &[u8]) -> Option<(&[u8], &[u8])> {
    let named = path.strip_prefix(b"/v1/ns/".as_slice())?;
    let end = memchr::memchr(b'/', named)?;
    let below = named[end..].strip_prefix(b"/cache/".as_slice())?;
    Some((&named[..end], below))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::server::routes::allowed_methods;

    fn operation(method: Method, path: &str) -> Option<Operation> {
        match route(method, path.as_bytes()) {
            Route::Found(endpoint, _) => Some(endpoint.operation),
            _ => None,
        }
    }

    #[test]
    fn every_endpoint_is_reached_by_its_own_method_and_path() {
        for endpoint in &ENDPOINTS {
            let path = endpoint.path.replace("{key}", "some%2Fkey");
            let found = operation(endpoint.method, &path);
            assert_eq!(found, Some(endpoint.operation), "{endpoint:?}");
        }
    }

    #[test]
    fn reference_defect_14_the_key_named_keys_is_shadowed_only_for_get() {
        let keys = "/v1/cache/keys";
        assert_eq!(operation(Method::Get, keys), Some(Operation::ListKeys));
        let escaped = operation(Method::Get, "/v1/cache/%6Beys");
        assert_eq!(escaped, Some(Operation::GetKey));
        assert_eq!(operation(Method::Put, keys), Some(Operation::PutKey));
        assert_eq!(operation(Method::Head, keys), Some(Operation::HeadKey));
        assert_eq!(operation(Method::Delete, keys), Some(Operation::DeleteKey));
    }

    #[test]
    fn a_namespace_has_every_endpoint_of_the_default_one() {
        for endpoint in &ENDPOINTS {
            let Some(below) = endpoint.path.strip_prefix("/v1/cache/") else {
                continue;
            };
            let below = below.replace("{key}", "a%2Fb");
            let path = format!("/v1/ns/some/cache/{below}");
            assert_eq!(operation(endpoint.method, &path), Some(endpoint.operation));
            let named = Some((b"some".as_slice(), below.as_bytes()));
            assert_eq!(in_namespace(path.as_bytes()), named);
        }
        for path in ["/v1/ns/some", "/v1/ns/some/owners/k", "/v1/ns/cache/k"] {
            assert_eq!(
                route(Method::Get, path.as_bytes()),
                Route::Unknown,
                "{path}"
            );
        }
    }

    #[test]
    fn slashes_belong_to_the_key_on_every_endpoint() {
        for endpoint in ENDPOINTS.iter().filter(|it| it.path.contains("{key}")) {
            for key in ["a/b", "/a//b/", "keys/1", "batch/x", "add/a", "a/batch/get"] {
                let path = endpoint.path.replace("{key}", key);
                let found = Route::Found(endpoint, key.as_bytes());
                assert_eq!(route(endpoint.method, path.as_bytes()), found, "{path}");
            }
        }
    }

    #[test]
    fn a_wrong_method_names_the_right_ones() {
        let Route::WrongMethod(path) = route(Method::Post, b"/v1/cache/k") else {
            panic!("POST on a key is not offered")
        };
        assert_eq!(
            allowed_methods(&ENDPOINTS, path),
            "GET, PUT, HEAD, DELETE, PATCH"
        );
        assert_eq!(allowed_methods(&ENDPOINTS, "/v1/me"), "GET, HEAD");
    }
}
