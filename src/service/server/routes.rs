//! Route tables and request matching.
//!
//! Each listener has one table, which defines the required scopes, the accepted query parameters
//! and the `Allow` header. Paths are matched before percent-decoding.

use super::ApiError;
use super::parameters::{self, Meaning};
use crate::auth::Scope;
use crate::http::{Head, Method};

/// A method on a path, what it does, and the scope it needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Endpoint<O: 'static> {
    pub method: Method,
    /// May end with the variable part `{key}`.
    pub path: &'static str,
    pub operation: O,
    /// Without one, no credentials are needed.
    pub scope: Option<Scope>,
    pub parameters: &'static [&'static str],
    /// Unknown parameters with these meanings are refused. Others are ignored.
    pub guarded: &'static [Meaning],
}

impl<O: Copy> Endpoint<O> {
    pub const fn new(
        method: Method,
        path: &'static str,
        operation: O,
        scope: Option<Scope>,
    ) -> Self {
        Self {
            method,
            path,
            operation,
            scope,
            parameters: &[],
            guarded: &[],
        }
    }

    pub const fn taking(self, parameters: &'static [&'static str]) -> Self {
        Self { parameters, ..self }
    }

    pub const fn guarding(self, guarded: &'static [Meaning]) -> Self {
        Self { guarded, ..self }
    }

    /// Refuses query parameters that are unsafe to ignore; see [`parameters::check`].
    #[inline]
    pub fn check_query(&self, head: &Head<'_>) -> Result<(), ApiError> {
        if head.query.is_none() {
            return Ok(());
        }
        parameters::check(head.query, self.parameters, self.guarded)
    }
}

/// Where a request leads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Route<'r, O: 'static> {
    /// To this endpoint. The key is the last part of the path, still percent-encoded; empty if the
    /// path has no variable part.
    Found(&'static Endpoint<O>, &'r [u8]),
    /// To a path that has no such method.
    WrongMethod(&'static str),
    Unknown,
}

impl<O> Route<'_, O> {
    /// `None` also where the response is an error anyway.
    #[inline]
    pub fn scope(&self) -> Option<Scope> {
        match self {
            Self::Found(endpoint, _) => endpoint.scope,
            Self::WrongMethod(_) | Self::Unknown => None,
        }
    }

    /// As it is in the table.
    pub fn path(&self) -> &'static str {
        match self {
            Self::Found(endpoint, _) => endpoint.path,
            Self::WrongMethod(path) => path,
            Self::Unknown => "",
        }
    }
}

/// Finds the endpoint for a method on a path of the table.
///
/// `HEAD` is answered wherever `GET` is (RFC 9110 section 9.3.2), unless it has an endpoint of its own.
pub fn find<'r, O>(
    endpoints: &'static [Endpoint<O>],
    method: Method,
    path: &[u8],
    key: &'r [u8],
) -> Route<'r, O> {
    let on_path = |endpoint: &&Endpoint<O>| endpoint.path.as_bytes() == path;
    let here = endpoints.iter().filter(on_path);
    let offers = |method| here.clone().find(|endpoint| endpoint.method == method);
    let found = match method {
        Method::Head => offers(Method::Head).or_else(|| offers(Method::Get)),
        method => offers(method),
    };
    match (found, here.clone().next()) {
        (Some(endpoint), _) => Route::Found(endpoint, key),
        (None, Some(other)) => Route::WrongMethod(other.path),
        (None, None) => Route::Unknown,
    }
}

/// The endpoint and the encoded key, or the error for the client.
#[inline]
pub fn endpoint<'r, O>(
    endpoints: &[Endpoint<O>],
    route: Route<'r, O>,
) -> Result<(&'static Endpoint<O>, &'r [u8]), ApiError> {
    match route {
        Route::Found(endpoint, key) => Ok((endpoint, key)),
        Route::WrongMethod(path) => Err(not_offered(endpoints, path)),
        Route::Unknown => Err(unknown()),
    }
}

#[cold]
fn not_offered<O>(endpoints: &[Endpoint<O>], path: &str) -> ApiError {
    ApiError::method_not_allowed(allowed_methods(endpoints, path))
}

#[cold]
fn unknown() -> ApiError {
    ApiError::not_found("no such route")
}

/// The value of `Allow`.
pub fn allowed_methods<O>(endpoints: &[Endpoint<O>], path: &str) -> String {
    let here = endpoints.iter().filter(|endpoint| endpoint.path == path);
    let mut names: Vec<&str> = here.map(|endpoint| endpoint.method.name()).collect();
    if names.contains(&"GET") && !names.contains(&"HEAD") {
        names.push("HEAD");
    }
    names.join(", ")
}
