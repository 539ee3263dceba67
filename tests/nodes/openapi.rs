//! The OpenAPI document, the router's table and real answers say the same.

use std::collections::BTreeSet;

use hypercache::api::OPENAPI_YAML;
use hypercache::api::router::ENDPOINTS;
use hypercache::auth::Scope;
use hypercache::clock::UnixMs;
use hypercache::keyspace::record::{self, Record};
use hypercache::namespace::Namespace;
use serde_json::{Value, json};

use crate::support::files::Folder;
use crate::support::node::{Answer, Client, Node, bearer};

fn document() -> Value {
    serde_norway::from_str(OPENAPI_YAML).expect("the document is YAML")
}

/// The path by which the same is done in a namespace.
fn in_namespace(path: &str) -> Option<String> {
    let below = path.strip_prefix("/v1/cache/")?;
    Some(format!("/v1/ns/{{namespace}}/cache/{below}"))
}

#[test]
fn the_document_lists_exactly_the_routes_that_are_served() {
    let document = document();
    let described: BTreeSet<_> = operations(&document)
        .into_iter()
        .map(|((method, path), operation)| {
            let scope = operation["x-scope"].as_str().unwrap();
            (method.to_uppercase(), path.to_owned(), scope.to_owned())
        })
        .collect();
    let served: BTreeSet<_> = ENDPOINTS
        .iter()
        .flat_map(|e| {
            let paths = std::iter::once(e.path.to_owned()).chain(in_namespace(e.path));
            paths.map(|path| {
                let scope = e.scope.map_or("none", Scope::name);
                (e.method.name().to_owned(), path, scope.to_owned())
            })
        })
        .collect();
    assert_eq!(described, served);
}

#[test]
fn the_document_asks_for_credentials_where_a_scope_is_needed() {
    let document = document();
    let schemes = document["components"]["securitySchemes"]
        .as_object()
        .unwrap();
    let any: BTreeSet<_> = document["security"]
        .as_array()
        .unwrap()
        .iter()
        .flat_map(|alternative| alternative.as_object().unwrap().keys())
        .collect();
    assert_eq!(any, schemes.keys().collect());
    for (_, operation) in operations(&document) {
        let open = operation["x-scope"] == "none";
        let own = operation.get("security");
        assert_eq!(own, open.then_some(&json!([])), "{operation}");
    }
}

/// Callers of clients that were generated from the document, and are generated anew, go by these
/// names: none may go.
#[test]
fn names_in_the_document_stay() {
    let document = document();
    let described = operations(&document);
    for (route, id, tag) in [
        ("get /healthz", "getHealthz", "meta"),
        ("get /v1/openapi.yaml", "getOpenAPISpec", "meta"),
        ("put /v1/cache/{key}", "putCacheItem", "cache"),
        ("get /v1/cache/{key}", "getCacheItem", "cache"),
        ("head /v1/cache/{key}", "headCacheItem", "cache"),
        ("delete /v1/cache/{key}", "deleteCacheItem", "cache"),
        ("get /v1/owners/{key}", "getKeyOwners", "cluster"),
        ("get /v1/cache/keys", "listCacheKeys", "cluster"),
        ("get /v1/me", "getIdentity", "meta"),
        ("get /v1/me/can", "canPerform", "meta"),
        ("patch /v1/cache/{key}", "touchCacheItem", "cache"),
        ("post /v1/cache/{key}/add", "addToCacheItem", "cache"),
        ("post /v1/cache/{key}/append", "appendToCacheItem", "cache"),
        (
            "post /v1/cache/{key}/prepend",
            "prependToCacheItem",
            "cache",
        ),
        ("post /v1/cache/batch/get", "batchGet", "batch"),
        ("post /v1/cache/batch/put", "batchPut", "batch"),
        ("post /v1/cache/batch/delete", "batchDelete", "batch"),
        ("post /v1/invalidate", "invalidate", "batch"),
        ("get /cluster/members", "getClusterMembers", "cluster"),
    ] {
        let is_it = |((method, path), _): &&((&str, &str), &Value)| {
            route.split_once(' ') == Some((*method, *path))
        };
        let (_, operation) = described.iter().find(is_it).expect(route);
        assert_eq!(operation["operationId"], id, "{route}");
        assert_eq!(operation["tags"], json!([tag]), "{route}");
        assert!(
            document["tags"]
                .as_array()
                .unwrap()
                .iter()
                .any(|known| known["name"] == tag)
        );
    }
    let components = &document["components"];
    for (kind, names) in [
        (
            "schemas",
            "ErrorResponse PutResponse DeleteResponse OwnersResponse ListKeysResponse \
             IdentityResponse CanResponse ItemEnvelope BatchGetRequest BatchGetResult \
             BatchGetResponse BatchPutItem BatchPutRequest BatchPutResult BatchPutResponse \
             BatchDeleteRequest BatchDeleteResult BatchDeleteResponse",
        ),
        ("parameters", "PathKey QueryTTL"),
        ("securitySchemes", "bearerAuth"),
    ] {
        for name in names.split_whitespace() {
            assert!(components[kind][name].is_object(), "{kind}: no {name}");
        }
    }
    let servers = &document["servers"];
    assert_eq!(servers[0]["url"], "http://localhost:8080");
    assert_eq!(servers[1]["url"], "https://{host}:{port}");
    for variable in ["host", "port"] {
        assert!(servers[1]["variables"][variable]["default"].is_string());
    }
}

/// In Go, an operation with parameters in query or header is a function with one more argument.
#[test]
fn functions_of_generated_clients_keep_their_arguments() {
    let document = document();
    let with_more: BTreeSet<&str> = operations(&document)
        .into_iter()
        .filter(|(_, operation)| {
            let parameters = operation["parameters"].as_array().into_iter().flatten();
            let mut places = parameters.map(|parameter| &resolved(&document, parameter)["in"]);
            places.any(|place| place != "path")
        })
        .map(|(_, operation)| operation["operationId"].as_str().unwrap())
        .collect();
    let expected = [
        "addToCacheItem",
        "addToNamespaceItem",
        "canPerform",
        "exportItems",
        "importItems",
        "listCacheKeys",
        "listNamespaceKeys",
        "putCacheItem",
        "putNamespaceItem",
        "scanKeys",
        "touchCacheItem",
        "touchNamespaceItem",
    ];
    assert_eq!(with_more, BTreeSet::from(expected));
}

#[test]
fn the_document_lists_exactly_the_query_parameters_that_are_taken() {
    let document = document();
    for endpoint in &ENDPOINTS {
        let method = endpoint.method.name().to_lowercase();
        let paths = std::iter::once(endpoint.path.to_owned()).chain(in_namespace(endpoint.path));
        for path in paths {
            let operation = &document["paths"][&path][&method];
            let known = ["parameters", "x-parameters"].map(|list| operation[list].as_array());
            let described: Vec<&str> = known
                .into_iter()
                .flatten()
                .flatten()
                .map(|parameter| resolved(&document, parameter))
                .filter(|parameter| parameter["in"] == "query")
                .map(|parameter| parameter["name"].as_str().unwrap())
                .collect();
            assert_eq!(described, endpoint.parameters, "{path}");
        }
    }
}

/// What a reference stands for; anything else stands for itself.
fn resolved<'a>(document: &'a Value, value: &'a Value) -> &'a Value {
    match value["$ref"].as_str() {
        Some(pointer) => document.pointer(&pointer[1..]).unwrap(),
        None => value,
    }
}

/// Every operation of the document, with its method and path.
fn operations(document: &Value) -> Vec<((&str, &str), &Value)> {
    let paths = document["paths"].as_object().unwrap();
    paths
        .iter()
        .flat_map(|(path, methods)| {
            let methods = methods.as_object().unwrap();
            methods
                .iter()
                .map(|(method, operation)| ((&**method, &**path), operation))
        })
        .collect()
}

/// Checks real answers and remembers which of the documented ones were seen.
pub struct Checker {
    document: Value,
    unseen: BTreeSet<(String, String)>,
}

impl Checker {
    pub fn new() -> Self {
        let document = document();
        let mut unseen = BTreeSet::new();
        for ((_, path), operation) in operations(&document) {
            if path.starts_with("/v1/ns/") {
                // The same code answers, and the same answers are documented.
                continue;
            }
            for status in operation["responses"].as_object().unwrap().keys() {
                let id = operation["operationId"].as_str().unwrap();
                unseen.insert((id.to_owned(), status.clone()));
            }
        }
        Self { document, unseen }
    }

    pub fn check(&mut self, id: &str, answer: &Answer) {
        let operations = operations(&self.document);
        let (_, operation) = operations
            .iter()
            .find(|(_, operation)| operation["operationId"] == id)
            .unwrap_or_else(|| panic!("no operation {id}"));
        let status = answer.status.to_string();
        let mut response = &operation["responses"][&status];
        assert!(
            response.is_object(),
            "{id}: {status} is not documented: {answer:?}"
        );
        self.unseen.remove(&(id.to_owned(), status.clone()));
        response = self.resolved(response);
        for (name, header) in response["headers"].as_object().into_iter().flatten() {
            let there = answer.header(name).is_some();
            let required = self.resolved(header)["required"] == true;
            assert!(there || !required, "{id}: no {name}: {answer:?}");
        }
        let Some(content) = response["content"].as_object() else {
            return;
        };
        let media_type = answer.header("Content-Type").unwrap();
        let schema = &content
            .get(media_type)
            .unwrap_or_else(|| panic!("{id}: {media_type}"))["schema"];
        let instance = match media_type {
            "application/json" => answer.json(),
            _ => Value::String(answer.text()),
        };
        let mut root = schema.clone();
        root["components"] = self.document["components"].clone();
        let validator = jsonschema::validator_for(&root).expect("the schema is one");
        let errors: Vec<String> = validator
            .iter_errors(&instance)
            .map(|error| error.to_string())
            .collect();
        assert!(errors.is_empty(), "{id}: {errors:?} in {instance}");
    }

    fn resolved<'a>(&'a self, value: &'a Value) -> &'a Value {
        resolved(&self.document, value)
    }

    /// Has every operation that needs a scope refuse requests for the reasons that have
    /// nothing to do with what it does, as far as it documents them.
    fn check_refusals(&mut self) {
        let folder = Folder::new();
        let tokens = "tokens: [{id: r, token: read, scopes: [read]}, {id: w, token: write, scopes: [write]}]";
        let policy = folder.file("policy.yaml", tokens);
        let with_policy = ("HYPERCACHE_AUTH_CONFIG", policy.as_str());
        let node = Node::start(&[with_policy]);
        let impatient = Node::start(&[with_policy, ("HYPERCACHE_READ_TIMEOUT", "50ms")]);
        // Nobody answers there, so that no identity token can be verified.
        let waiting = Node::start(&[
            ("HYPERCACHE_OIDC_ISSUER", "http://127.0.0.1:1"),
            ("HYPERCACHE_OIDC_AUDIENCE", "cache"),
        ]);
        let document = self.document.clone();
        for ((method, path), operation) in operations(&document) {
            let id = operation["operationId"].as_str().unwrap();
            let (good, other) = match operation["x-scope"].as_str().unwrap() {
                "read" => ("read", "write"),
                "write" => ("write", "read"),
                _ => continue,
            };
            let method = method.to_uppercase();
            let path = path.replace("{namespace}", "a");
            let target = path.replace("{key}", "k");
            let good = bearer(good);
            let long = format!("{}?{}", path.replace("{key}", "k"), "x".repeat(8 << 10));
            let cases = [
                (400, &node, &target, format!("{good}{good}")),
                (401, &node, &target, String::new()),
                (401, &node, &target, bearer("wrong")),
                (403, &node, &target, bearer(other)),
                (
                    408,
                    &impatient,
                    &target,
                    format!("{good}Content-Length: 5\r\n"),
                ),
                (414, &node, &long, good.clone()),
                (431, &node, &target, bearer(&"x".repeat(17 << 10))),
                (503, &waiting, &target, bearer("a.b.c")),
            ];
            for (status, node, target, headers) in cases {
                // Only what has a body or a key to send can be slow or long.
                let documented = operation["responses"].get(status.to_string()).is_some();
                if !documented && [408, 414].contains(&status) {
                    continue;
                }
                let mut client = node.connect();
                let answer = client.request(&method, target, &headers, b"");
                assert_eq!(answer.status, status, "{id}: {answer:?}");
                self.check(id, &answer);
                assert!(status != 503 || answer.header("Retry-After").is_some());
            }
        }
    }
}

/// What is answered to those who look at an item before they change it, and to those who do so by a
/// condition that is not supported.
fn check_conditions(client: &mut Client, checker: &mut Checker) {
    let long = "k".repeat(1025);
    client.put("/v1/cache/n", b"1");
    let tag = client.get("/v1/cache/n").header("ETag").unwrap().to_owned();
    let known = format!("If-None-Match: {tag}\r\n");
    let unchanged = client.request("GET", "/v1/cache/n", &known, b"");
    assert_eq!(unchanged.status, 304);
    checker.check("getCacheItem", &unchanged);
    let (absent, other, since) = (
        "If-None-Match: *\r\n",
        "If-Match: \"1\"\r\n",
        "If-Unmodified-Since: Thu, 01 Jan 1970 00:00:00 GMT\r\n",
    );
    for (id, method, target) in [
        ("putCacheItem", "PUT", "/v1/cache/n"),
        ("touchCacheItem", "PATCH", "/v1/cache/n?ttl=1h"),
        ("addToCacheItem", "POST", "/v1/cache/n/add?by=2"),
        ("appendToCacheItem", "POST", "/v1/cache/n/append"),
        ("prependToCacheItem", "POST", "/v1/cache/n/prepend"),
        ("deleteCacheItem", "DELETE", "/v1/cache/n"),
    ] {
        for (condition, status) in [(absent, 412), (other, 412), (since, 501), ("", 200)] {
            let answer = client.request(method, target, condition, b"3");
            assert_eq!(answer.status, status, "{id}, {condition}: {answer:?}");
            checker.check(id, &answer);
        }
        let refused = client.request(method, &target.replace("/n", &format!("/{long}")), "", b"3");
        checker.check(id, &refused);
    }
    let touched = client.request("PATCH", "/v1/cache/none?ttl=1h", "", b"");
    checker.check("touchCacheItem", &touched);
    client.put("/v1/cache/text", b"a");
    checker.check("addToCacheItem", &client.post("/v1/cache/text/add", ""));
    for (id, change) in [
        ("appendToCacheItem", "append"),
        ("prependToCacheItem", "prepend"),
    ] {
        let target = format!("/v1/cache/text/{change}");
        checker.check(id, &client.post(&target, &"a".repeat(1001)));
    }
    let items = r#"{"items":[{"key":"text","value":"v","if_absent":true},
        {"key":"text","value":"v","if_version":1},{"key":"text","value":"v","if_version":-1}]}"#;
    checker.check("batchPut", &client.post("/v1/cache/batch/put", items));
    let unmet = r#"{"atomic":true,"items":[{"key":"text","value":"v","if_version":1}]}"#;
    checker.check("batchPut", &client.post("/v1/cache/batch/put", unmet));
    for (id, target, body) in [
        ("batchPut", "/v1/cache/batch/put", items),
        ("batchDelete", "/v1/cache/batch/delete", r#"{"keys":["a"]}"#),
        ("invalidate", "/v1/invalidate", r#"{"namespace":"a"}"#),
    ] {
        checker.check(id, &client.request("POST", target, absent, body.as_bytes()));
    }
}

fn check_invalidation(client: &mut Client, checker: &mut Checker) {
    let tags = |numbers: std::ops::Range<usize>| {
        let tags: Vec<_> = numbers.map(|number| format!("tag:{number}")).collect();
        json!({"tags": tags}).to_string()
    };
    let mut ask = |body: &str, status| {
        let answer = client.post("/v1/invalidate", body);
        assert_eq!(answer.status, status, "{answer:?}");
        checker.check("invalidate", &answer);
    };
    ask(r#"{"namespace":"a","prefix":"b"}"#, 200);
    ask("{}", 400);
    ask(&tags(0..129), 413);
    ask(r#"{"prefix":"b","soft":true}"#, 200);
    ask(&tags(0..128), 200);
    ask(&tags(127..129), 200);
    ask(&tags(128..130), 409);
}

fn check_transfers(client: &mut Client, checker: &mut Checker) {
    let set = Record {
        kind: 3,
        value: b"\x04\x01a"[..].into(),
        ..Record::of_key(Namespace::DEFAULT, b"set")
    };
    client.request(
        "POST",
        "/v1/import",
        "",
        &record::encode_body(UnixMs(0), [set]),
    );
    checker.check("getCacheItem", &client.get("/v1/cache/set"));
    checker.check(
        "appendToCacheItem",
        &client.post("/v1/cache/set/append", "b"),
    );
    checker.check(
        "prependToCacheItem",
        &client.post("/v1/cache/set/prepend", "b"),
    );
    let records = |count| {
        let record = Record::of_key(Namespace::DEFAULT, b"plain");
        record::encode_body(UnixMs(0), vec![record; count])
    };
    for (id, path) in [("exportItems", "/v1/export"), ("importItems", "/v1/import")] {
        for count in [1, 6] {
            checker.check(id, &client.request("POST", path, "", &records(count)));
        }
    }
    let conditional = client.request("POST", "/v1/import", "If-Match: *\r\n", &records(1));
    checker.check("importItems", &conditional);
    checker.check("scanKeys", &client.get("/v1/scan?partitions=4096"));

    // Long keys and small buffers reach the limit of a scan soonest.
    let crowded = Node::start(&[
        ("HYPERCACHE_CORES", "1"),
        ("HYPERCACHE_BODY_LIMIT", "1MiB"),
        ("HYPERCACHE_VALUE_LIMIT", "1MiB"),
        ("HYPERCACHE_BUFFER_LIMIT", "12MiB"),
    ]);
    let mut client = crowded.connect();
    let keys = Vec::from_iter((0..18_000).map(|number| format!("{number:01000}")));
    for keys in keys.chunks(900) {
        let records = keys
            .iter()
            .map(|key| Record::of_key(Namespace::DEFAULT, key.as_bytes()));
        client.request(
            "POST",
            "/v1/import",
            "",
            &record::encode_body(UnixMs(0), records),
        );
    }
    checker.check("scanKeys", &client.get("/v1/scan?partitions=4096"));
}

#[test]
fn real_answers_are_as_documented() {
    let node = Node::start(&[
        ("HYPERCACHE_BATCH_LIMIT", "5"),
        ("HYPERCACHE_MARKS", "129"),
        ("HYPERCACHE_TAG_LOG", "0"),
        ("HYPERCACHE_VALUE_LIMIT", "1000"),
    ]);
    let mut client = node.connect();
    let mut checker = Checker::new();
    let six = json!({"keys": vec!["k"; 6]}).to_string();
    let six_items = json!({"items": vec![json!({"key": "k", "value": "v"}); 6]}).to_string();
    let long = "k".repeat(1025);

    checker.check("putCacheItem", &client.put("/v1/cache/k?ttl=1h", b"v"));
    checker.check("putCacheItem", &client.put("/v1/cache/plain", b"v"));
    checker.check("putCacheItem", &client.put("/v1/cache/k?ttl=x", b"v"));
    checker.check("putCacheItem", &client.put("/v1/cache/k", &[0; 1001]));
    check_transfers(&mut client, &mut checker);
    checker.check("getCacheItem", &client.get("/v1/cache/k"));
    for key in ["k", "plain"] {
        let accept = "Accept: application/json\r\n";
        checker.check(
            "getCacheItem",
            &client.request("GET", &format!("/v1/cache/{key}"), accept, b""),
        );
    }
    checker.check("getCacheItem", &client.get(&format!("/v1/cache/{long}")));
    checker.check("getCacheItem", &client.get("/v1/cache/none"));
    checker.check(
        "headCacheItem",
        &client.request("HEAD", "/v1/cache/k", "", b""),
    );
    checker.check(
        "headCacheItem",
        &client.request("HEAD", "/v1/cache/none", "", b""),
    );
    checker.check(
        "headCacheItem",
        &client.request("HEAD", &format!("/v1/cache/{long}"), "", b""),
    );
    checker.check("listCacheKeys", &client.get("/v1/cache/keys"));
    checker.check("listCacheKeys", &client.get("/v1/cache/keys?limit=0"));
    checker.check(
        "batchGet",
        &client.post("/v1/cache/batch/get", r#"{"keys":["k","none","","plain"]}"#),
    );
    checker.check("batchGet", &client.post("/v1/cache/batch/get", "{"));
    checker.check("batchGet", &client.post("/v1/cache/batch/get", &six));
    let items = r#"{"items":[{"key":"a","value":"v","ttl_ms":5},{"key":"","value":"v"}]}"#;
    checker.check("batchPut", &client.post("/v1/cache/batch/put", items));
    checker.check("batchPut", &client.post("/v1/cache/batch/put", "{}"));
    checker.check("batchPut", &client.post("/v1/cache/batch/put", &six_items));
    checker.check(
        "batchDelete",
        &client.post("/v1/cache/batch/delete", r#"{"keys":["a",""]}"#),
    );
    checker.check("batchDelete", &client.post("/v1/cache/batch/delete", "[]"));
    checker.check("batchDelete", &client.post("/v1/cache/batch/delete", &six));
    checker.check("getKeyOwners", &client.get("/v1/owners/k"));
    checker.check("getKeyOwners", &client.get(&format!("/v1/owners/{long}")));
    checker.check(
        "deleteCacheItem",
        &client.request("DELETE", "/v1/cache/k", "", b""),
    );
    checker.check(
        "deleteCacheItem",
        &client.request("DELETE", &format!("/v1/cache/{long}"), "", b""),
    );
    checker.check("getIdentity", &client.get("/v1/me"));
    checker.check(
        "canPerform",
        &client.get("/v1/me/can?capability=cache.read"),
    );
    checker.check("canPerform", &client.get("/v1/me/can"));
    checker.check("getClusterMembers", &client.get("/cluster/members"));
    checker.check("getHealthz", &client.get("/healthz"));
    let served = client.get("/v1/openapi.yaml");
    checker.check("getOpenAPISpec", &served);
    assert_eq!(served.text(), OPENAPI_YAML);

    check_conditions(&mut client, &mut checker);
    check_invalidation(&mut client, &mut checker);
    for (id, path) in [
        ("appendToCacheItem", "cache/plain/append"),
        ("prependToCacheItem", "cache/plain/prepend"),
        ("batchGet", "cache/batch/get"),
        ("batchPut", "cache/batch/put"),
        ("batchDelete", "cache/batch/delete"),
        ("invalidate", "invalidate"),
    ] {
        let (target, gzip) = (format!("/v1/{path}"), "Content-Encoding: gzip\r\n");
        checker.check(id, &client.request("POST", &target, gzip, b"\x1f\x8b"));
    }

    // A node that waits for its cluster.
    let joining = Node::start(&[
        ("HYPERCACHE_SEEDS", "a@127.0.0.1:1,b@127.0.0.1:2"),
        ("HYPERCACHE_JOIN_TIMEOUT", "24h"),
    ]);
    let mut client = joining.connect();
    checker.check("getCacheItem", &client.get("/v1/cache/k"));
    checker.check(
        "headCacheItem",
        &client.request("HEAD", "/v1/cache/k", "", b""),
    );
    checker.check("putCacheItem", &client.put("/v1/cache/k", b"v"));
    checker.check(
        "deleteCacheItem",
        &client.request("DELETE", "/v1/cache/k", "", b""),
    );
    checker.check("listCacheKeys", &client.get("/v1/cache/keys"));
    let invalidated = client.post("/v1/invalidate", r#"{"prefix":"a"}"#);
    checker.check("invalidate", &invalidated);

    checker.check_refusals();
    // It takes ten seconds and a debugger's rights, so `hung_cores` checks it.
    checker.unseen.remove(&("getHealthz".into(), "503".into()));
    // These take stalled owners or full buffers, so `http_semantics` checks them.
    checker.unseen.retain(|(_, status)| status != "500");

    assert!(
        checker.unseen.is_empty(),
        "documented and never answered: {:?}",
        checker.unseen
    );
}
