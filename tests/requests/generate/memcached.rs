//! memcached's text, meta and binary commands.

use super::Generator;
use crate::wire::{BINARY_HEADER_BYTES, Match, Protocol, Request};

/// These would change or list the keys of other connections, or end this one.
const LEFT_OUT: [&str; 3] = ["flush_all", "lru_crawler metadump", "quit"];

pub fn rows() -> impl Iterator<Item = &'static str> {
    let (_, list) = include_str!("../../../docs/memcached.md")
        .split_once("The text commands are")
        .unwrap();
    let names = list
        .split("\n\n")
        .next()
        .unwrap()
        .split('`')
        .skip(1)
        .step_by(2);
    names.filter(|it| !LEFT_OUT.contains(it))
}

impl Generator {
    pub(super) fn memcached(&mut self, count: usize) -> Vec<Request> {
        let names = [
            self.dice.some(10, &Vec::from_iter(rows())),
            vec!["set", "get"],
        ]
        .concat();
        let mut requests = Vec::new();
        for _ in 0..count {
            let name = self.dice.pick(&names);
            let request =
                Request::memcached(format!("{name} {}", self.text_arguments(name)).trim_end());
            let varies = ["stats", "me", "version"].contains(&name);
            requests.push(request.matching(if varies {
                Match::InSuccess
            } else {
                Match::Exactly
            }));
        }
        // Its reply shows that the writes without one have ended.
        requests.push(Request::memcached("mn"));
        requests
    }

    fn text_arguments(&mut self, name: &str) -> String {
        let (key, value, seconds) = (self.key(), self.value(), self.seconds().to_string());
        let (ttl, length) = (
            self.dice.pick(&["0", "0", &seconds, &seconds, "-1"]),
            value.len(),
        );
        let quiet = self.dice.pick(&["", "", " noreply"]);
        match name {
            "get" | "gets" | "me" => key,
            "gat" | "gats" => format!("{ttl} {key}"),
            "set" | "add" | "replace" | "append" | "prepend" => format!(
                "{key} {} {ttl} {length}{quiet}\r\n{value}",
                self.dice.below(3)
            ),
            "cas" => format!("{key} 0 {ttl} {length} 2\r\n{value}"),
            "delete" => format!("{key}{quiet}"),
            "incr" | "decr" => format!("{key} 3"),
            "touch" => format!("{key} {ttl}{quiet}"),
            "mg" => format!("{key} {}", self.dice.pick(&["v", "s f", "v T0", "v f"])),
            "ms" => format!(
                "{key} {length} T{ttl} M{}\r\n{value}",
                self.dice.pick(&["S", "S", "E", "R", "A", "P"])
            ),
            "md" => format!("{key} {}", self.dice.pick(&["", "I"])),
            "ma" => format!("{key} v {}", self.dice.pick(&["", "N0 J5", "MD", "T0"])),
            "verbosity" => "1".to_owned(),
            "mn" | "version" | "stats" => String::new(),
            _ => panic!("the simulation cannot make memcached's `{name}`"),
        }
    }

    pub(super) fn binary(&mut self, count: usize) -> Vec<Request> {
        // The row, the opcode, the length of the extras, and whether it has a value.
        let forms = [
            ("get", 0x00, 0, false),
            ("set", 0x01, 8, true),
            ("add", 0x02, 8, true),
            ("replace", 0x03, 8, true),
            ("delete", 0x04, 0, false),
            ("incr", 0x05, 20, false),
            ("decr", 0x06, 20, false),
            ("append", 0x0e, 0, true),
            ("prepend", 0x0f, 0, true),
            ("touch", 0x1c, 4, false),
            ("gat", 0x1d, 4, false),
        ];
        let forms = [&self.dice.some(6, &forms), &forms[..2]].concat();
        let request = |_| {
            let (row, opcode, extras, has_value) = self.dice.pick(&forms);
            let (key, value) = (
                self.key(),
                if has_value {
                    self.value()
                } else {
                    String::new()
                },
            );
            let mut bytes = vec![0x80, opcode, 0, key.len() as u8, extras as u8, 0, 0, 0];
            bytes.extend(((extras + key.len() + value.len()) as u32).to_be_bytes());
            bytes.resize(BINARY_HEADER_BYTES, 0);
            // A counter changes by one, and all else is 0.
            bytes.extend((0..extras).map(|at| u8::from(at == 7 && !has_value)));
            Request::new(
                Protocol::Binary,
                row,
                [bytes, key.into(), value.into()].concat(),
            )
        };
        (0..count).map(request).collect()
    }
}
