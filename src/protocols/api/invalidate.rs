//! `POST /v1/invalidate`: removes items by tag, prefix or namespace, or marks them stale.

use serde::Deserialize;

use super::json::parse;
use super::tags;
use crate::auth::{Identity, Scope};
use crate::keyspace::keys;
use crate::namespace::Namespace;
use crate::server::ApiError;
use crate::store::{Name, PREFIX_BYTES_MAX};

/// How many tags one request may name.
pub const TAGS_NAMED_MAX: usize = 128;

const EXPECTED: &str = "{\"tags\":[…]}, {\"prefix\":\"…\"} or {\"namespace\":\"…\"}";

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Body {
    tags: Option<Vec<String>>,
    prefix: Option<String>,
    namespace: Option<String>,
    soft: Option<bool>,
}

/// Parses the body into its namespace and the names of the marks to create.
///
/// # Errors
///
/// 400 for a malformed or ambiguous body, 403 unless the caller may write all affected keys, 413
/// for too many tags.
pub fn names(
    mut body: Vec<u8>,
    caller: Option<&Identity>,
) -> Result<(Namespace, Vec<Name>), ApiError> {
    let body: Body = parse(&mut body, 1, EXPECTED)?;
    let namespace = match &body.namespace {
        None => Namespace::DEFAULT,
        Some(name) => keys::namespace(name.as_bytes())?,
    };
    // A tag can be on any item, so it needs write access to the whole namespace.
    let beginning = body.prefix.as_deref().unwrap_or_default();
    keys::check_right(caller, Scope::Write, &namespace, beginning.as_bytes())?;
    let too_long = || {
        ApiError::bad_request(format!(
            "the prefix is too long: the limit is {PREFIX_BYTES_MAX} bytes, including the namespace"
        ))
    };
    let names: Result<Vec<_>, _> = match (body.tags, body.prefix) {
        (None, None) if body.namespace.is_some() => Ok(vec![Name::namespace(&namespace)]),
        // An empty list must not mean "everything".
        (Some(tags), None) if tags.is_empty() => {
            Err(ApiError::bad_request("tags must not be empty"))
        }
        (Some(tags), None) if tags.len() > TAGS_NAMED_MAX => Err(ApiError::too_large(format!(
            "more than {TAGS_NAMED_MAX} tags; send them in parts"
        ))),
        (Some(tags), None) => {
            let tags = tags
                .iter()
                .map(|text| tags::to_invalidate(&namespace, text));
            let tags = tags.collect::<Result<Vec<_>, _>>()?;
            let name = |tag| Name::tag_in(&namespace, tag);
            Ok(tags.into_iter().flatten().map(name).collect())
        }
        (None, Some(prefix)) if !prefix.is_empty() => {
            let name = Name::prefix(&namespace, prefix.as_bytes());
            Ok(vec![name.ok_or_else(too_long)?])
        }
        (None, Some(_)) => Err(ApiError::bad_request(
            "the prefix is empty; to invalidate a whole namespace, send only the namespace",
        )),
        _ => Err(ApiError::bad_request(format!("expected one of {EXPECTED}"))),
    };
    let names = match body.soft {
        Some(true) => {
            let soft: Option<Vec<_>> = names?.iter().map(Name::soft).collect();
            soft.ok_or_else(too_long)
        }
        _ => names,
    };
    Ok((namespace, names?))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn asked(body: &str) -> Result<Vec<Name>, ApiError> {
        names(body.as_bytes().to_vec(), None).map(|(_, names)| names)
    }

    #[test]
    fn tags_and_prefixes_belong_to_the_namespace_that_is_named_with_them() {
        let shop = Namespace::parse(b"shop").unwrap();
        let tag = Name::tag(crate::store::Tag::of(&shop, b"user:42"));
        assert_eq!(
            asked(r#"{"namespace":"shop","tags":["user:42"]}"#),
            Ok(vec![tag.clone()])
        );
        assert_ne!(asked(r#"{"tags":["user:42"]}"#), Ok(vec![tag]));
        let prefix = Name::prefix(&shop, b"cart:").unwrap();
        assert_eq!(
            asked(r#"{"prefix":"cart:","namespace":"shop"}"#),
            Ok(vec![prefix])
        );
        let namespace = Name::namespace(&shop);
        let soft = asked(r#"{"namespace":"shop","soft":true}"#);
        assert_eq!(soft, Ok(vec![namespace.soft().unwrap()]));
        for hard in ["", r#","soft":false"#] {
            let body = format!(r#"{{"namespace":"shop"{hard}}}"#);
            assert_eq!(asked(&body), Ok(vec![namespace.clone()]));
        }
    }

    #[test]
    fn a_body_that_may_mean_more_or_less_than_it_says_is_refused() {
        for body in [
            "{}",
            "[]",
            r#"{"tags":[]}"#,
            r#"{"namespace":"a","tags":[]}"#,
            r#"{"namespace":"a","tag":["t"]}"#,
            r#"{"namespace":"a","prefix":""}"#,
            r#"{"tags":["t"],"prefix":"p"}"#,
            r#"{"tags":[" a"]}"#,
            r#"{"tags":[""]}"#,
            r#"{"namespace":"a/b"}"#,
        ] {
            assert_eq!(asked(body).unwrap_err().code, "BAD_REQUEST", "{body}");
        }
    }
}
