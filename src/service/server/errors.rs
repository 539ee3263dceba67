//! The errors clients see: `{"error": text, "code": CODE}` with their status.

use std::borrow::Cow;

use serde::Serialize;

use crate::auth::Refusal;
use crate::budget::OverBudget;
use crate::clock::Version;
use crate::commands::{NotCleared, Outcome};
use crate::http::{RequestError, Status};
use crate::store::ValueView;

/// More about an error, for programs.
///
/// The Go SDK reads the field `details` as a string, and drops the error's code if it is none. So only the response to
/// a condition has that field: the SDK sends no conditions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub enum Details {
    /// The key does not meet a condition. This is the version of its value.
    #[serde(rename = "details")]
    Present { version: Option<u64> },
    /// Too few owners answered.
    #[serde(untagged)]
    Owners { reached: usize, needed: usize },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum WriteOutcome {
    None,
    /// It may have been written, or may yet be.
    Unknown,
}

/// An error as the API documents it. It serializes as the body of its response.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct ApiError {
    #[serde(skip)]
    pub status: Status,
    /// For people.
    #[serde(rename = "error")]
    pub message: Cow<'static, str>,
    /// For programs.
    pub code: &'static str,
    /// The value of `Allow`, for 405.
    #[serde(skip)]
    pub allow: Option<String>,
    /// The value of `Retry-After`.
    #[serde(skip)]
    pub retry_after_s: Option<u32>,
    /// The value of `WWW-Authenticate`, for 401.
    #[serde(skip)]
    pub challenge: Option<&'static str>,
    #[serde(flatten)]
    pub details: Option<Details>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub outcome: Option<WriteOutcome>,
}

/// RFC 6750 section 3.
const BEARER: &str = "Bearer realm=\"hypercache\"";
/// RFC 7617 section 2.
const BEARER_OR_BASIC: &str =
    "Bearer realm=\"hypercache\", Basic realm=\"hypercache\", charset=\"UTF-8\"";

impl From<OverBudget> for ApiError {
    fn from(over: OverBudget) -> Self {
        match over {
            OverBudget::Node => Self::over_budget(),
            OverBudget::Request => Self::too_large(
                "the request and its response need more memory than this node has for all of its clients; \
                 split it, or raise HYPERCACHE_BUFFER_LIMIT",
            ),
        }
    }
}

impl ApiError {
    pub fn new(status: Status, code: &'static str, message: impl Into<Cow<'static, str>>) -> Self {
        Self {
            status,
            code,
            message: message.into(),
            allow: None,
            retry_after_s: None,
            challenge: None,
            details: None,
            outcome: None,
        }
    }

    /// 400
    pub fn bad_request(message: impl Into<Cow<'static, str>>) -> Self {
        Self::new(Status::BadRequest, "BAD_REQUEST", message)
    }

    /// 403
    fn forbidden(message: impl Into<Cow<'static, str>>) -> Self {
        Self::new(Status::Forbidden, "FORBIDDEN", message)
    }

    /// 404
    pub fn not_found(message: impl Into<Cow<'static, str>>) -> Self {
        Self::new(Status::NotFound, "NOT_FOUND", message)
    }

    /// 404: the key has no value, and a client is to compute it: this one, or another, and nobody
    /// knows how long that takes.
    pub fn due(is_yours: bool) -> Self {
        match is_yours {
            true => {
                Self::not_found("key not found; compute its value and put it with X-Cache-Lease")
            }
            false => Self {
                retry_after_s: Some(1),
                ..Self::not_found("key not found; another client computes its value")
            },
        }
    }

    /// 405
    pub fn method_not_allowed(allow: String) -> Self {
        let (status, code) = (Status::MethodNotAllowed, "METHOD_NOT_ALLOWED");
        Self {
            allow: Some(allow),
            ..Self::new(status, code, "method not allowed")
        }
    }

    /// 413
    pub fn too_large(message: impl Into<Cow<'static, str>>) -> Self {
        Self::new(Status::PayloadTooLarge, "TOO_LARGE", message)
    }

    /// 415: the body's `Content-Encoding` does not fit (RFC 9110 section 8.4).
    pub fn unsupported_encoding(message: impl Into<Cow<'static, str>>) -> Self {
        Self::new(Status::UnsupportedMediaType, "BAD_REQUEST", message)
    }

    /// 501: HTTP has this, but the node does not support it.
    pub fn not_implemented(message: impl Into<Cow<'static, str>>) -> Self {
        Self::new(Status::NotImplemented, "NOT_IMPLEMENTED", message)
    }

    /// 500
    pub fn internal(message: impl Into<Cow<'static, str>>) -> Self {
        Self::new(Status::InternalServerError, "INTERNAL", message)
    }

    /// 503: it makes sense to try again soon.
    pub fn unavailable(message: impl Into<Cow<'static, str>>) -> Self {
        Self {
            retry_after_s: Some(1),
            ..Self::new(Status::ServiceUnavailable, "INTERNAL", message)
        }
    }

    /// 503
    pub fn over_budget() -> Self {
        Self::unavailable("too many bytes of requests and responses are in flight; try again")
    }

    /// 503
    pub fn too_many_connections() -> Self {
        Self::unavailable("too many connections; try again")
    }

    /// 401
    pub fn unauthorized() -> Self {
        let message = "credentials are missing or wrong";
        Self {
            challenge: Some(BEARER),
            ..Self::new(Status::Unauthorized, "UNAUTHORIZED", message)
        }
    }

    /// 401
    pub fn certificate_no_longer_good() -> Self {
        Self {
            message: "the certificate of this connection is no longer good".into(),
            ..Self::unauthorized()
        }
    }

    /// The response to a request that was not admitted.
    pub fn refused(refusal: Refusal) -> Self {
        match refusal {
            Refusal::Forbidden(scope) => {
                Self::forbidden(format!("this identity lacks the scope {}", scope.name()))
            }
            Refusal::ForbiddenHere(scope) => Self::forbidden(format!(
                "this identity has the scope {} for other keys only",
                scope.name()
            )),
            Refusal::Busy => {
                Self::unavailable("credentials cannot be verified at the moment; try again")
            }
            Refusal::Unauthorized {
                in_the_clear,
                takes_passwords,
            } => {
                let mut error = Self::unauthorized();
                if in_the_clear {
                    error.message = "passwords are refused without TLS".into();
                }
                if takes_passwords {
                    error.challenge = Some(BEARER_OR_BASIC);
                }
                error
            }
        }
    }

    /// 403
    pub fn cross_site() -> Self {
        Self::forbidden(
            "a page of another site sent this write; a server that forwards it must send \
             Content-Type: application/json, X-Requested-With: XMLHttpRequest or a bearer token",
        )
    }

    /// 403
    pub fn foreign_host() -> Self {
        Self::forbidden(
            "this listener has no credentials, so Host must be localhost or an IP address; \
             to use another name, set the listener's address, as in HYPERCACHE_API_ADDR=127.0.0.1:8080",
        )
    }

    /// Whether the error is about the caller, and not about the request.
    pub fn is_about_the_caller(&self) -> bool {
        matches!(self.status, Status::Unauthorized | Status::Forbidden)
    }

    /// The error for the outcome of a command that failed. `is_plain_write` marks a write without a
    /// condition, which may survive on the owners that took it.
    pub fn of(failed: &Outcome<ValueView<'_>>, is_plain_write: bool) -> Self {
        match *failed {
            Outcome::TooLarge(why) => Self::too_large(format!(
                "{why}: see HYPERCACHE_VALUE_LIMIT, HYPERCACHE_MEMORY_LIMIT and HYPERCACHE_NAMESPACE_QUOTA"
            )),
            Outcome::Unmet { present } => Self::precondition_failed(present),
            Outcome::NotANumber => Self::new(
                Status::Conflict,
                "CONFLICT",
                "the key holds no whole number, or the result would be out of bounds; nothing was changed",
            ),
            Outcome::WrongType => Self::new(
                Status::Conflict,
                "CONFLICT",
                "the key holds a hash, list, set or sorted set, which only Redis commands can use",
            ),
            Outcome::OverRequestLimit => OverBudget::Request.into(),
            Outcome::OverBudget => Self::over_budget(),
            Outcome::NoRoomForLock => Self::unavailable(
                "no room to protect this lock from eviction, so nothing was written; see HYPERCACHE_MEMORY_LIMIT, HYPERCACHE_CAPACITY and HYPERCACHE_NAMESPACE_QUOTA",
            ),
            Outcome::TooFewOwners { reached, needed } => {
                Self::too_few_owners(is_plain_write, reached, needed)
            }
            Outcome::Joining => Self::joining(),
            // Nobody knows whether a conditional write was made. The others are no failures.
            Outcome::Unknown
            | Outcome::PutOff
            | Outcome::Met { .. }
            | Outcome::Missing
            | Outcome::Found(_)
            | Outcome::Computed(_)
            | Outcome::Due { .. }
            | Outcome::Stored(_)
            | Outcome::Deleted(_)
            | Outcome::Counted { .. } => Self {
                outcome: Some(WriteOutcome::Unknown),
                ..Self::unavailable(
                    "too few owners answered to tell whether this was written: it may have been, or may yet be",
                )
            },
        }
    }

    /// 503
    fn too_few_owners(writes: bool, reached: usize, needed: usize) -> Self {
        let message = if writes {
            format!(
                "not acknowledged: when too few owners were left, {reached} of the {needed} \
                 needed had taken the write; it may survive or be lost"
            )
        } else {
            format!("too few owners can be reached: {reached} of the {needed} needed answered")
        };
        Self {
            details: Some(Details::Owners { reached, needed }),
            outcome: writes.then_some(WriteOutcome::Unknown),
            ..Self::unavailable(message)
        }
    }

    /// 412
    fn precondition_failed(present: Option<Version>) -> Self {
        let message = match present {
            Some(version) => format!(
                "the key holds version {}; nothing was changed",
                version.get()
            ),
            None => "the key holds nothing; nothing was changed".to_owned(),
        };
        Self {
            details: Some(Details::Present {
                version: present.map(Version::get),
            }),
            ..Self::new(Status::PreconditionFailed, "PRECONDITION_FAILED", message)
        }
    }

    /// Adds that a conditional write was not made.
    #[must_use]
    pub fn with_nothing_written(mut self) -> Self {
        self.outcome = Some(WriteOutcome::None);
        self
    }

    /// For a write that may have been applied. Clients and meshes repeat a 503 by themselves, and a 500 only if told to.
    #[must_use]
    pub fn maybe_applied(mut self) -> Self {
        if self.status == Status::ServiceUnavailable {
            self.status = Status::InternalServerError;
            self.outcome = Some(WriteOutcome::Unknown);
        }
        self
    }

    /// 503
    pub fn joining() -> Self {
        Self::unavailable("the node is joining its cluster")
    }

    /// 408
    pub fn request_timeout() -> Self {
        Self::new(
            Status::RequestTimeout,
            "BAD_REQUEST",
            "the request did not arrive in time",
        )
    }
}

impl From<RequestError> for ApiError {
    fn from(error: RequestError) -> Self {
        let status = error.status();
        let code = match status {
            Status::PayloadTooLarge => "TOO_LARGE",
            _ => "BAD_REQUEST",
        };
        Self::new(status, code, error.message())
    }
}

impl From<NotCleared> for ApiError {
    fn from(not_cleared: NotCleared) -> Self {
        let message = not_cleared.to_string();
        match not_cleared {
            NotCleared::TooMany | NotCleared::TableFull => {
                Self::new(Status::Conflict, "CONFLICT", message)
            }
            _ => Self::unavailable(message),
        }
    }
}
