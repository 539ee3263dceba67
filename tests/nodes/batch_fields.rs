//! Batch bodies as people write them from memory.

use serde_json::{Value, json};

use crate::support::node::{Client, Node};

/// Puts the item `k` with these fields, and those beside the list. Returns its result.
fn put(client: &mut Client, fields: &str, beside: &str) -> Value {
    client.request("DELETE", "/v1/cache/k", "", b"");
    let body =
        format!(r#"{{"items":[{{"key":"k",{fields}}},{{"key":"other","value":""}}]{beside}}}"#);
    let answer = client.post("/v1/cache/batch/put", &body);
    assert_eq!(answer.status, 200, "{body}: {answer:?}");
    answer.json()["results"].clone()
}

fn minutes_left(client: &mut Client) -> Option<u64> {
    let found = client
        .post("/v1/cache/batch/get", r#"{"keys":["k"]}"#)
        .json();
    assert_eq!(found["results"][0]["found"], true);
    let ttl_ms = found["results"][0]["ttl_ms"].as_u64()?;
    Some((ttl_ms + 300_000) / 600_000 * 10)
}

#[test]
fn a_ttl_with_one_meaning_is_honoured() {
    let node = Node::start(&[]);
    let mut client = node.connect();
    for (fields, beside, minutes) in [
        (r#""ttl":"10m""#, "", Some(10)),
        (r#""ttl":"7d""#, "", Some(10_080)),
        (r#""ttlMs":600000"#, "", Some(10)),
        (r#""TTL_SECONDS":"600""#, "", Some(10)),
        (r#""ttl_ms":0,"expires_in":"10m""#, "", Some(10)),
        (r#""ttl":600,"ttl_ms":1200000"#, "", Some(20)),
        (r#""value":"""#, r#","ttl_ms":600000"#, Some(10)),
        (r#""value":"""#, r#","ttl":"10m""#, Some(10)),
        (r#""ttl":"20m""#, r#","ttl_ms":600000"#, Some(20)),
        (r#""ttl_ms":0"#, r#","ttl_ms":600000"#, None),
        (r#""ttl":0,"expires_at":null"#, "", None),
    ] {
        put(&mut client, &format!(r#""val":"v",{fields}"#), beside);
        assert_eq!(minutes_left(&mut client), minutes, "{fields} {beside}");
    }
}

#[test]
fn a_value_with_one_meaning_is_honoured() {
    let node = Node::start(&[]);
    let mut client = node.connect();
    for (fields, beside) in [
        (r#""val":"hi?>""#, ""),
        (r#""Value":"hi?>""#, ""),
        (r#""val":"other","value":"hi?>""#, ""),
        (r#""value":null,"val":"h\u0069?>""#, ""),
        (r#""value":"aGk/Pg==","value_encoding":"BASE64""#, ""),
        (r#""value":"aGk_Pg","valueEncoding":"base64url""#, ""),
        (r#""value":"aGk/\nPg==\n","encoding":"base64""#, ""),
        (r#""value":"aGk/Pg==""#, r#","value_encoding":"base64""#),
        (r#""value":"hi?>","value_encoding":"utf-8""#, ""),
        (r#""value":"hi?>","value_encoding":"string""#, ""),
        (
            r#""value":"hi?>","id":7,"version":3,"meta":{"ttl":[1]},"namespace":"0""#,
            r#","request_id":"a","tags":{"env":"test"},"data":{"a":1}"#,
        ),
    ] {
        put(&mut client, fields, beside);
        assert_eq!(client.get("/v1/cache/k").text(), "hi?>", "{fields}");
    }
}

#[test]
fn an_empty_value_is_stored() {
    let node = Node::start(&[]);
    let mut client = node.connect();
    for fields in [
        r#""value":"""#,
        r#""Value":"""#,
        r#""value":"","value_encoding":"""#,
    ] {
        put(&mut client, fields, "");
        let found = client.get("/v1/cache/k");
        assert_eq!((found.status, &*found.text()), (200, ""), "{fields}");
    }
}

#[test]
fn a_field_that_cannot_be_honoured_fails_its_item_alone() {
    let node = Node::start(&[]);
    let mut client = node.connect();
    for (fields, cause) in [
        (r#""ttl":600"#, "with a unit"),
        (r#""ttl":"soon""#, "a TTL"),
        (r#""ttlMs":-1"#, "a TTL"),
        (r#""expires_at":"2030-01-01T00:00:00Z""#, "a TTL"),
        (r#""ttl":"1m","ttlMs":5"#, "different TTLs"),
        (r#""data":"hi""#, "the value"),
        (r#""vlaue":"hi""#, "the value"),
        (r#""val":5"#, "the value"),
        (r#""ttl_ms":600000"#, "missing value"),
        (r#""val":0"#, "missing value"),
        (r#""value":null"#, "missing value"),
        (r#""val":null"#, "missing value"),
        (r#""value":"6869","value_encoding":"hex""#, "or base64"),
        (r#""value":"6869","valueEncoding":"base32""#, "or base64"),
        (r#""value":"6869","encoding":"HEX""#, "or base64"),
        (r#""data":"""#, "missing value"),
        (r#""cas":5"#, "a condition"),
        (r#""overwrite":false"#, "a condition"),
        (r#""tags":"a, b""#, "tags"),
        (r#""tags":[1]"#, "tags"),
        (r#""namespace":"shop""#, "a namespace"),
    ] {
        let results = put(&mut client, fields, "");
        let error = results[0]["error"].as_str().unwrap_or_default();
        assert!(error.contains(cause), "{fields}: {results}");
        assert_eq!(results[0]["code"], "BAD_REQUEST");
        assert_eq!(results[1]["stored"], true);
        assert_eq!(client.get("/v1/cache/k").status, 404);
    }
}

#[test]
fn a_condition_and_tags_are_honoured_in_other_spellings() {
    let node = Node::start(&[]);
    let mut client = node.connect();
    put(
        &mut client,
        r#""value":"v","tag":"a, b""#,
        r#","tags":["shared"]"#,
    );
    for body in [
        json!({"items": [{"Key": "k", "value": "", "ifAbsent": true}]}),
        json!({"items": [{"key": "k", "value": "", "ifVersion": 1}]}),
        json!({"items": [{"key": "k", "value": ""}], "if_absent": true}),
    ] {
        let answer = client.post("/v1/cache/batch/put", &body.to_string()).json();
        assert_eq!(
            answer["results"][0]["code"], "PRECONDITION_FAILED",
            "{body}"
        );
    }
    for (tag, key) in [("a, b", "k"), ("shared", "other")] {
        let path = format!("/v1/cache/{key}");
        assert_eq!(client.get(&path).status, 200);
        client.post("/v1/invalidate", &json!({"tags": [tag]}).to_string());
        assert_eq!(client.get(&path).status, 404);
    }
}

#[test]
fn a_delete_that_names_a_namespace_or_a_condition_deletes_nothing() {
    let node = Node::start(&[]);
    let mut client = node.connect();
    client.put("/v1/cache/k", b"1");
    for beside in [r#""namespace":"shop""#, r#""if_version":1"#] {
        let body = format!(r#"{{"keys":["k"],{beside}}}"#);
        let refused = client.post("/v1/cache/batch/delete", &body);
        refused.expect_error(400, "BAD_REQUEST");
    }
    assert_eq!(client.get("/v1/cache/k").status, 200);
}

#[test]
fn a_body_may_start_with_a_byte_order_mark() {
    let node = Node::start(&[]);
    let body = "\u{feff}{\"items\":[{\"key\":\"k\",\"value\":\"1\"}]}";
    let mut client = node.connect();
    client.post("/v1/cache/batch/put", body);
    assert_eq!(client.get("/v1/cache/k").text(), "1");
}

#[test]
fn a_malformed_body_is_refused_with_the_cause() {
    let node = Node::start(&[]);
    let mut client = node.connect();
    for (body, cause) in [
        (
            r#"{"items":[{"key":"k","value":{"a":1}}]}"#,
            "value must be a string",
        ),
        (
            r#"{"items":[{"key":"k","ttl_ms":"1"}]}"#,
            "ttl_ms must be a whole number",
        ),
        (r#"{"items":[{"key":"k",}]}"#, "trailing commas"),
        (r#"{"items":{"k":"v"}}"#, "expected a list"),
        ("", "it is empty"),
    ] {
        let refused = client.post("/v1/cache/batch/put", body);
        refused.expect_error(400, "BAD_REQUEST");
        assert!(refused.text().contains(cause), "{body}: {}", refused.text());
    }
}
