//! What Kubernetes, Keycloak, Cognito and company networks ask of a node that takes identity tokens.

use std::io::Write;
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::mpsc;

use hypercache_perf::connection::Connection;
use serde_json::{Value, json};

use crate::support::cluster::until;
use crate::support::files::Folder;
use crate::support::issuer::{AUDIENCE, Issuer, Mood, Signer};
use crate::support::node::{Answer, Node, check_config};
use crate::support::opened::requested;

struct Provider {
    signer: Signer,
    issuer: Issuer,
    folder: Folder,
}

impl Provider {
    fn start() -> Self {
        let signer = Signer::es256("p");
        Self {
            issuer: Issuer::start(&[&signer]),
            signer,
            folder: Folder::new(),
        }
    }

    /// A node that has fetched the keys.
    fn node(&self, env: &[(&str, &str)]) -> Node {
        let ca = self.folder.file("ca.pem", &self.issuer.ca_pem);
        let trust = [
            ("HYPERCACHE_OIDC_ISSUER", self.issuer.url.as_str()),
            ("HYPERCACHE_OIDC_AUDIENCE", AUDIENCE),
            ("HYPERCACHE_OIDC_CA", &ca),
        ];
        let node = Node::start(&[&trust, env].concat());
        until("it has keys", || self.me(&node, json!({})).status != 503);
        node
    }

    /// Sends a token with these claims in place of the usual ones; null leaves one out.
    fn ask(&self, node: &Node, method: &str, target: &str, changed: Value) -> Answer {
        let mut claims = self.issuer.claims().as_object().unwrap().clone();
        claims.extend(changed.as_object().unwrap().clone());
        claims.retain(|_, value| !value.is_null());
        let token = self.signer.token(&claims.into());
        let header = format!("Authorization: Bearer {token}\r\n");
        node.connect().request(method, target, &header, b"")
    }

    fn me(&self, node: &Node, changed: Value) -> Answer {
        self.ask(node, "GET", "/v1/me", changed)
    }
}

#[test]
fn keys_are_fetched_with_a_token_that_is_read_anew_each_time() {
    let provider = Provider::start();
    provider.issuer.set_mood(Mood::Kubernetes("first".into()));
    let token = provider.folder.file("token", "first\n");
    let node = provider.node(&[
        ("HYPERCACHE_OIDC_TOKEN_FILE", &token),
        ("HYPERCACHE_OIDC_REFRESH", "100ms"),
    ]);
    assert_eq!(provider.me(&node, json!({})).status, 200);
    provider.issuer.set_mood(Mood::Kubernetes("second".into()));
    assert!(node.has_logged_soon("HTTP status 403: HYPERCACHE_OIDC_TOKEN_FILE"));
    provider.folder.file("token", "second");
    assert!(node.has_logged_soon("fetching OIDC keys works again"));
}

#[test]
fn keys_at_a_given_url_need_no_discovery() {
    let provider = Provider::start();
    let keys = format!("{}/keys", provider.issuer.url);
    let node = provider.node(&[("HYPERCACHE_OIDC_JWKS_URL", &keys)]);
    assert_eq!(provider.me(&node, json!({})).status, 200);
    assert_eq!(provider.issuer.asked().discovery, 0);
}

#[test]
fn the_policy_gives_scopes_to_subjects_and_takes_them_back() {
    let provider = Provider::start();
    let policy = "oidc_identities:\n\
        - {subject: 'system:serviceaccount:shop:cart', scopes: ['write:shop']}\n\
        - {subject: 'system:serviceaccount:shop:*', scopes: [read]}\n\
        - {subject: 'system:serviceaccount:*', scopes: [admin]}\n";
    let policy = provider.folder.file("policy", policy);
    let node = provider.node(&[
        ("HYPERCACHE_AUTH_CONFIG", &policy),
        ("HYPERCACHE_RELOAD_INTERVAL", "50ms"),
    ]);
    let account =
        |name: &str| json!({"sub": format!("system:serviceaccount:{name}"), "scope": null});
    let put = |target, name| provider.ask(&node, "PUT", target, account(name)).status;
    assert_eq!(put("/v1/ns/shop/cache/k", "shop:cart"), 200);
    assert_eq!(put("/v1/cache/k", "shop:cart"), 403);
    assert_eq!(put("/v1/ns/shop/cache/k", "shop:web"), 403);
    let me = provider.me(&node, account("shop:web")).json();
    assert_eq!(me["id"], "system:serviceaccount:shop:web");
    assert_eq!(me["scopes"], json!(["read"]));
    let both = json!({"sub": "system:serviceaccount:shop:web", "scope": "write"});
    assert_eq!(
        provider.me(&node, both).json()["scopes"],
        json!(["read", "write"])
    );
    assert_eq!(
        provider
            .me(&node, json!({"sub": "other", "scope": null}))
            .status,
        403
    );

    provider.folder.file(
        "policy",
        "oidc_identities: [{subject: other, scopes: [read]}]",
    );
    until("the scope is gone", || {
        put("/v1/ns/shop/cache/k", "shop:cart") == 403
    });
}

#[test]
fn claims_may_be_nested_and_have_dots_in_their_names() {
    let provider = Provider::start();
    let node = provider.node(&[
        ("HYPERCACHE_OIDC_SCOPE_CLAIM", "realm_access.roles"),
        (
            "HYPERCACHE_OIDC_IDENTITY_CLAIM",
            "kubernetes.io.serviceaccount.name",
        ),
    ]);
    let claims = json!({
        "realm_access": {"roles": ["offline_access", "read"]},
        "kubernetes.io": {"serviceaccount": {"name": "cart"}},
    });
    let me = provider.me(&node, claims).json();
    assert_eq!(
        (&me["id"], &me["scopes"]),
        (&json!("cart"), &json!(["read"]))
    );
}

#[test]
fn a_scope_may_name_the_audience_in_place_of_aud() {
    let provider = Provider::start();
    let node = provider.node(&[]);
    let me = |aud: Value, scope: &str| provider.me(&node, json!({"aud": aud, "scope": scope}));
    let scope = format!("{AUDIENCE}/read other/write admin");
    assert_eq!(me(Value::Null, &scope).json()["scopes"], json!(["read"]));
    assert_eq!(
        me(AUDIENCE.into(), &scope).json()["scopes"],
        json!(["read", "admin"])
    );
    assert_eq!(me("other".into(), &scope).status, 401);
    assert_eq!(me(Value::Null, "read other/read").status, 401);
}

/// A proxy that answers `CONNECT` with `status`; its URL, and the heads of its requests.
fn start_proxy(status: u16) -> (String, mpsc::Receiver<String>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://user:pw@{}", listener.local_addr().unwrap());
    let (seen, heads) = mpsc::channel();
    std::thread::spawn(move || {
        for mut client in listener.incoming().flatten() {
            let (target, head) = requested(&mut Connection::over(&mut client)).unwrap();
            let _ = seen.send(head);
            let answer = format!("HTTP/1.1 {status} Proxy\r\n\r\n");
            client.write_all(answer.as_bytes()).unwrap();
            if status != 200 {
                continue;
            }
            let server = TcpStream::connect(target).unwrap();
            let back = (server.try_clone().unwrap(), client.try_clone().unwrap());
            for (mut from, mut to) in [(client, server), back] {
                std::thread::spawn(move || {
                    let _ = std::io::copy(&mut from, &mut to);
                    let _ = to.shutdown(Shutdown::Write);
                });
            }
        }
    });
    (url, heads)
}

#[test]
fn keys_come_through_the_https_proxy_unless_no_proxy_lists_the_issuer() {
    let provider = Provider::start();
    let (url, heads) = start_proxy(200);
    provider.node(&[("HTTPS_PROXY", &url), ("no_proxy", "127.0.0.0/8")]);
    assert_eq!(heads.try_iter().count(), 0);
    let asked = provider.issuer.asked();
    provider.node(&[("HTTPS_PROXY", &url)]);
    let heads: Vec<String> = heads.try_iter().collect();
    assert!(
        heads.len() >= 2 && heads[0].contains("dXNlcjpwdw=="),
        "{heads:?}"
    );
    assert!(provider.issuer.asked().keys > asked.keys);
}

#[test]
fn keys_come_directly_if_the_proxy_does_not_reach_the_issuer() {
    let provider = Provider::start();
    let (url, heads) = start_proxy(502);
    let node = provider.node(&[("https_proxy", &url)]);
    assert_eq!(provider.me(&node, json!({})).status, 200);
    assert!(heads.try_recv().is_ok());
}

#[test]
fn settings_that_cannot_work_stop_the_start() {
    let folder = Folder::new();
    let policy = folder.file("policy", "oidc_identities: [{subject: a, scopes: [read]}]");
    let empty = folder.file("token", "\n");
    let issuer = [
        ("HYPERCACHE_OIDC_ISSUER", "https://127.0.0.1:1"),
        ("HYPERCACHE_OIDC_AUDIENCE", AUDIENCE),
    ];
    for (env, setting, named) in [
        (
            &[][..],
            ("HYPERCACHE_AUTH_CONFIG", &*policy),
            "HYPERCACHE_OIDC_ISSUER is empty",
        ),
        (
            &issuer,
            ("HYPERCACHE_OIDC_TOKEN_FILE", &empty),
            "expected one token",
        ),
        (
            &issuer,
            ("HYPERCACHE_OIDC_JWKS_URL", "http://id.test/keys"),
            "HYPERCACHE_OIDC_ALLOW_HTTP",
        ),
    ] {
        let (accepted, said) = check_config(&[env, &[setting]].concat());
        assert!(!accepted && said.contains(named), "{said}");
    }
}
