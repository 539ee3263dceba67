//! `/debug/key`: one item, read as a client would read it.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use crate::auth::Scope;
use crate::cluster::View;
use crate::hash::KeyHash;
use crate::http::Query;
use crate::keyspace::keys;
use crate::namespace::Namespace;
use crate::node::access::Session;
use crate::node::core::inspect::{Content, Element, Inspected};
use crate::node::security::{ListenerKind, Security};
use crate::server::ApiError;
use crate::server::owners::{OwnerIds, origin_name};
use crate::server::response::as_text;
use crate::settings::Settings;
use crate::store::Attributes;
use crate::tls::ClientAuth;

/// A key that the caller may read.
pub struct Request {
    namespace: Namespace,
    key: Box<[u8]>,
    pub stored: Box<[u8]>,
    /// Why the response has no value.
    withheld: Option<&'static str>,
}

impl Request {
    pub fn parse(
        query: Option<&[u8]>,
        session: &Session,
        from: IpAddr,
        security: &Security,
        settings: &Settings,
    ) -> Result<Self, ApiError> {
        let name = Query::first(query, b"namespace");
        let namespace = name.map_or(Ok(Namespace::DEFAULT), |name| keys::namespace(&name))?;
        let key = Query::first(query, b"key").unwrap_or_default();
        let caller = session.caller().identity();
        let caller = caller.as_deref().map(|caller| &**caller);
        keys::check_right(caller, Scope::Read, &namespace, &key)?;
        Ok(Self {
            stored: keys::stored(&namespace, &key)?.into(),
            namespace,
            key: key.into(),
            withheld: withheld(session, from, security, settings),
        })
    }

    /// The body of the response.
    pub fn describe(&self, item: Option<Inspected>, view: &View) -> Value {
        json!({
            "namespace": self.namespace.name(),
            "key": as_text(&self.key),
            "key_base64": STANDARD.encode(&self.key),
            "partition": KeyHash::of(&self.stored).partition().index(),
            "owners": OwnerIds::of(view, &self.stored),
            "item": item.map(|item| self.describe_item(&item, view)),
        })
    }

    fn describe_item(&self, item: &Inspected, view: &View) -> Value {
        let attributes = Attributes::of(&item.attributes);
        let remaining = |until: u64| until.saturating_sub(item.read_at.0);
        let mut described = json!({
            "type": item.type_name,
            "bytes": item.value_bytes,
            "ttl_ms": item.expires_at.map(|at| remaining(at.0)),
            "fresh_ms": attributes.fresh_until().map(|at| remaining(at.0)),
            // JavaScript's numbers are too small for it.
            "version": item.version.get().to_string(),
            "written_by": origin_name(view, item.origin),
            "content_type": attributes.content_type().map(as_text),
            "content_encoding": attributes.content_encoding().map(as_text),
            "flags": attributes.client_flags(),
            "value_withheld": self.withheld,
        });
        match &item.content {
            _ if self.withheld.is_some() => {}
            Content::Bytes(bytes) => described["value_base64"] = STANDARD.encode(bytes).into(),
            Content::Elements(elements, length) => {
                described["length"] = (*length).into();
                described["elements"] = elements.iter().map(describe_element).collect();
            }
        }
        described
    }
}

fn describe_element(element: &Element) -> Value {
    json!({
        "name_base64": STANDARD.encode(&element.name),
        "value_base64": element.value.as_ref().map(|value| STANDARD.encode(value)),
        "cut": element.is_cut,
    })
}

/// The management port must not hand out values on easier terms than the client port does.
fn withheld(
    session: &Session,
    from: IpAddr,
    security: &Security,
    settings: &Settings,
) -> Option<&'static str> {
    // Network policies often open this port to monitors that may not reach the client port. Other
    // loopback addresses do not count: a sidecar forwards remote connections from one.
    let from = from.to_canonical();
    let is_local = from == Ipv4Addr::LOCALHOST || from == Ipv6Addr::LOCALHOST;
    let caller = session.caller().identity();
    if caller.is_none_or(|caller| caller.is_anonymous()) && !is_local {
        return Some(
            "this connection is neither authenticated nor from localhost, as a port-forward is",
        );
    }
    let tls = settings.security.api_tls.as_ref()?;
    if !session.is_encrypted() {
        return Some("the client port uses TLS, and this connection does not");
    }
    let verifier = security.clients(ListenerKind::Client)?;
    (tls.client_auth == ClientAuth::Require && !session.is_trusted_by(verifier)).then_some(
        "the client port requires a client certificate, and this connection has none that it accepts",
    )
}
