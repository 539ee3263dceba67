//! Stores and reads values through any node of a cluster:
//! `cargo run --example client [http://NODE:8080 ...]`

use std::thread::sleep;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde_json::Value;
use ureq::http::{Request, Response};
use ureq::{Agent, Body};

const ATTEMPTS: usize = 5;

struct Cache {
    nodes: Vec<String>,
    http: Agent,
}

impl Cache {
    /// Returns the answer. When a node is gone or cannot serve now, the next one gets the same
    /// request.
    fn ask(&mut self, method: &str, path: &str, body: &str) -> Result<Response<Body>, ureq::Error> {
        let mut attempts_left = ATTEMPTS;
        loop {
            attempts_left -= 1;
            let address = format!("{}{path}", self.nodes[0]);
            let request = Request::builder().method(method).uri(address).body(body)?;
            let answer = self.http.run(request);
            // A write that got 500 may have been applied, so a POST, such as an increment, is not sent again.
            let may_repeat = |status| status == 503 || status == 500 && method != "POST";
            let is_final = answer.as_ref().is_ok_and(|it| !may_repeat(it.status()));
            if is_final || attempts_left == 0 {
                return answer;
            }
            self.nodes.rotate_left(1);
            let retry_after = answer.ok().and_then(|answer| {
                let value = answer.headers().get("Retry-After")?;
                value.to_str().ok()?.parse().ok()
            });
            sleep(Duration::from_secs(retry_after.unwrap_or(0)));
        }
    }
}

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let mut nodes: Vec<String> = std::env::args().skip(1).collect();
    if nodes.is_empty() {
        nodes.push("http://localhost:8080".to_owned());
    }
    let config = Agent::config_builder()
        .http_status_as_error(false)
        .timeout_global(Some(Duration::from_secs(5)));
    let http = config.build().into();
    let mut cache = Cache { nodes, http };
    // The key user/42: a slash in a key is written %2F.
    let user = "/v1/cache/user%2F42";

    cache.ask("PUT", &format!("{user}?ttl=10m"), "Ada")?;
    let mut stored = cache.ask("GET", user, "")?;
    let value = stored.body_mut().read_to_string()?;
    println!("stored: {} {value}", stored.status().as_u16());

    cache.ask("DELETE", user, "")?;
    let deleted = cache.ask("GET", user, "")?;
    println!("deleted: {}", deleted.status().as_u16());

    // Many keys in one request: one result for each, in the same order.
    let items =
        r#"{"items": [{"key": "a", "value": "1"}, {"key": "b", "value": "2", "ttl_ms": 60000}]}"#;
    cache.ask("POST", "/v1/cache/batch/put", items)?;
    let mut batch = cache.ask(
        "POST",
        "/v1/cache/batch/get",
        r#"{"keys": ["a", "b", "c"]}"#,
    )?;
    let batch: Value = serde_json::from_reader(batch.body_mut().as_reader())?;
    for item in batch["results"].as_array().into_iter().flatten() {
        let value = BASE64_STANDARD.decode(item["value"].as_str().unwrap_or_default())?;
        let value = if item["found"] == true {
            String::from_utf8(value)?
        } else {
            "missing".into()
        };
        println!(
            "batch: {} {value}",
            item["key"].as_str().unwrap_or_default()
        );
    }

    let mut refused = cache.ask("PUT", &format!("{user}?ttl=soon"), "Ada")?;
    let reason = refused.body_mut().read_to_string()?;
    println!("refused: {} {reason}", refused.status().as_u16());
    Ok(())
}
