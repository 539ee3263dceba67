//! Stores and reads values through any node of a cluster:
//! `cargo run --example client [http://NODE:8080 ...]`

use std::io::ErrorKind;
use std::thread::sleep;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde_json::Value;
use ureq::http::{Request, Response};
use ureq::{Agent, Error};

const ATTEMPTS: usize = 5;

type Answer = Result<Response<String>, Error>;

/// A POST, such as an increment, is sent again only if it was not applied: the connection was
/// refused, or a node answered 503. A proxy's 503 has no code.
fn may_repeat(method: &str, answer: &Answer) -> bool {
    match answer {
        Ok(it) if it.status() == 503 && it.body().contains(r#""code""#) => true,
        Ok(it) if !it.status().is_server_error() => false,
        Err(Error::Io(error)) if error.kind() == ErrorKind::ConnectionRefused => true,
        _ => method != "POST",
    }
}

struct Cache {
    nodes: Vec<String>,
    http: Agent,
}

impl Cache {
    /// Returns the answer. When a node is gone or cannot serve now, the next one gets the same
    /// request.
    fn ask(&mut self, method: &str, path: &str, body: &str) -> Answer {
        let mut attempts_left = ATTEMPTS;
        loop {
            attempts_left -= 1;
            let address = format!("{}{path}", self.nodes[0]);
            let request = Request::builder().method(method).uri(address).body(body)?;
            let answer = self.http.run(request).and_then(|response| {
                let (head, mut body) = response.into_parts();
                // Values that are no text take `read_to_vec`.
                Ok(Response::from_parts(head, body.read_to_string()?))
            });
            if !may_repeat(method, &answer) || attempts_left == 0 {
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
    let stored = cache.ask("GET", user, "")?;
    println!("stored: {} {}", stored.status().as_u16(), stored.body());

    cache.ask("DELETE", user, "")?;
    let deleted = cache.ask("GET", user, "")?;
    println!("deleted: {}", deleted.status().as_u16());

    // Many keys in one request: one result for each, in the same order.
    let items =
        r#"{"items": [{"key": "a", "value": "1"}, {"key": "b", "value": "2", "ttl_ms": 60000}]}"#;
    cache.ask("POST", "/v1/cache/batch/put", items)?;
    let batch = cache.ask(
        "POST",
        "/v1/cache/batch/get",
        r#"{"keys": ["a", "b", "c"]}"#,
    )?;
    let batch: Value = serde_json::from_str(batch.body())?;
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

    let refused = cache.ask("PUT", &format!("{user}?ttl=soon"), "Ada")?;
    println!("refused: {} {}", refused.status().as_u16(), refused.body());
    Ok(())
}
