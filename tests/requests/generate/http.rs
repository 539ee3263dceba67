//! The routes of the client API.

use serde_json::json;

use super::Generator;
use crate::wire::{Match, Request};

/// These take the records of `hypercache copy`, and run alone on their connection.
const LEFT_OUT: [&str; 2] = ["POST /v1/export", "POST /v1/import"];

pub fn rows() -> impl Iterator<Item = &'static str> {
    let (clients, _) = include_str!("../../../docs/reference/routes.md")
        .split_once("## Management")
        .unwrap();
    let routes = clients
        .lines()
        .filter_map(|it| it.strip_prefix("| `")?.split('`').next());
    routes.filter(|it| !LEFT_OUT.contains(it))
}

impl Generator {
    pub(super) fn http(&mut self, count: usize) -> Vec<Request> {
        let (on_keys, others): (Vec<_>, Vec<_>) =
            rows().partition(|it| it.contains("cache/{key}") || it.contains("batch"));
        let routes = [&self.dice.some(6, &on_keys), &on_keys[..2]].concat();
        let levels = self
            .dice
            .some(3, &["", "", "", "QUORUM", "ALL", "LINEARIZABLE"]);
        let request = |_| {
            let among = if self.dice.one_in(12) {
                &others
            } else {
                &routes
            };
            let (route, level) = (self.dice.pick(among), self.dice.pick(&levels));
            self.on_route(route, level)
        };
        (0..count).map(request).collect()
    }

    fn on_route(&mut self, route: &str, level: &str) -> Request {
        let (key, keys, ttl) = (
            self.key(),
            self.dice.some(3, &self.keys),
            format!("?ttl={}s", self.seconds()),
        );
        let level = if level.is_empty() {
            String::new()
        } else {
            format!("X-Cache-Consistency: {level}\r\n")
        };
        let condition = self.dice.pick(&[
            &level,
            &level,
            &level,
            "If-Match: *\r\n",
            "If-None-Match: *\r\n",
        ]);
        let request = |query: &str, headers: &str, body: &str| {
            Request::http(route, &key, query, headers, body)
        };
        match route {
            "GET /v1/cache/{key}" | "HEAD /v1/cache/{key}" => request("", &level, ""),
            "PUT /v1/cache/{key}" => request(
                self.dice.pick(&["", "", &ttl, "?keep=true"]),
                condition,
                &self.value(),
            ),
            "DELETE /v1/cache/{key}" => request("", condition, ""),
            "PATCH /v1/cache/{key}" => request(&ttl, "", ""),
            "POST /v1/cache/{key}/add" => request(
                self.dice
                    .pick(&["?by=2", "?by=1&initial=5", "?by=9&max=900"]),
                "",
                "",
            ),
            "POST /v1/cache/{key}/append" | "POST /v1/cache/{key}/prepend" => {
                request("", "", &self.value())
            }
            "POST /v1/cache/batch/get" | "POST /v1/cache/batch/delete" => {
                request("", &level, &json!({ "keys": keys }).to_string())
            }
            "POST /v1/cache/batch/put" => {
                let items = Vec::from_iter(
                    keys.iter()
                        .map(|key| json!({ "key": key, "value": self.value() })),
                );
                request("", &level, &json!({ "items": items }).to_string())
            }
            "GET /v1/cache/keys" => request(&format!("?q={}", self.name), "", ""),
            "POST /v1/invalidate" => request("", "", &json!({ "prefix": key }).to_string()),
            "GET /v1/me/can" => request("?capability=cache.read", "", ""),
            _ if route.starts_with("GET") => request("", "", "").matching(Match::InSuccess),
            _ => panic!("the simulation cannot make `{route}`"),
        }
    }
}
