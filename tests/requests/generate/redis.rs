//! Redis commands from their syntax: alone, in transactions and in scripts.

use std::sync::LazyLock;

use super::Generator;
use super::syntax::expand;
use crate::laws::SLOW_LUA;
use crate::wire::{Match, Request, sha1};

/// These would change the keys of other connections, or end this one's replies.
const LEFT_OUT: [&str; 6] = [
    "FLUSHALL",
    "FLUSHDB",
    "QUIT",
    "SUBSCRIBE",
    "PSUBSCRIBE",
    "SSUBSCRIBE",
];

/// These forms stand for a syntax that names no subcommands, or whose other forms have random effects.
const FORMS: [&str; 23] = [
    "ACL WHOAMI",
    "AUTH default value",
    "CLIENT GETNAME",
    "CLUSTER KEYSLOT key",
    "COMMAND COUNT",
    "CONFIG GET databases",
    "FUNCTION LIST",
    "HELLO 2|3",
    "INFO SERVER",
    "KEYS own",
    "MEMORY USAGE key",
    "OBJECT ENCODING key",
    "PUBSUB NUMPAT",
    "PUNSUBSCRIBE",
    "SCRIPT EXISTS value",
    "SELECT 0|1",
    "SENTINEL MASTERS",
    "SLOWLOG LEN",
    "SPOP key 100000",
    "SUNSUBSCRIBE",
    "UNSUBSCRIBE",
    "WAIT 0 1",
    "SCAN 0 MATCH own",
];

const TELL_TIME: [&str; 4] = ["TTL", "PTTL", "EXPIRETIME", "PEXPIRETIME"];
const VARY: [&str; 15] = [
    "DBSIZE",
    "GETLEASE",
    "HELLO",
    "HRANDFIELD",
    "INFO",
    "MEMORY",
    "RANDOMKEY",
    "SCAN",
    "SENTINEL",
    "SLOWLOG",
    "SPOP",
    "SRANDMEMBER",
    "TIME",
    "WAIT",
    "ZRANDMEMBER",
];

/// For each type of value, its groups of commands and a write that makes one.
const TYPES: [(&[&str], &str); 8] = [
    (&["Strings"], "SET key value"),
    (&["Strings", "Numbers"], "SET key value"),
    (&["Strings", "Bitmaps"], "SET key value"),
    (&["HyperLogLogs"], "PFADD key element"),
    (&["Hashes"], "HSET key field value"),
    (&["Lists"], "RPUSH key element value"),
    (&["Sets"], "SADD key member value"),
    (&["Sorted sets"], "ZADD key score member score value"),
];

/// Seconds since 1970 on the simulated wall clock, roughly.
const NOW_S: usize = 1_800_001_000;

#[derive(Clone, Copy)]
struct Row {
    group: &'static str,
    syntax: &'static str,
    is_for_scripts: bool,
}

impl Row {
    fn name(&self) -> &'static str {
        self.syntax.split(' ').next().unwrap()
    }

    fn matches(&self) -> Match {
        match self.name() {
            name if VARY.contains(&name) => Match::InSuccess,
            name if TELL_TIME.contains(&name) => Match::ButForTime,
            _ => Match::Exactly,
        }
    }
}

static ROWS: LazyLock<Vec<Row>> = LazyLock::new(|| {
    let page: &str = include_str!("../../../docs/reference/redis-commands.md")
        .replace("\\|", "|")
        .leak();
    let (mut rows, mut group) = (Vec::new(), "");
    for line in page.lines() {
        group = line.strip_prefix("## ").unwrap_or(group);
        if let Some((syntax, rest)) = line.strip_prefix("| `").and_then(|it| it.split_once('`')) {
            let form = FORMS
                .into_iter()
                .find(|it| it.split(' ').next() == syntax.split(' ').next());
            rows.push(Row {
                group,
                syntax: form.unwrap_or(syntax),
                is_for_scripts: rest.ends_with("yes |"),
            });
        }
    }
    rows.retain(|it| !LEFT_OUT.contains(&it.name()));
    rows
});

pub fn rows() -> impl Iterator<Item = &'static str> {
    ROWS.iter().map(Row::name)
}

fn rows_where(is_wanted: impl Fn(&str) -> bool) -> Vec<Row> {
    ROWS.iter()
        .copied()
        .filter(|it| is_wanted(it.group))
        .collect()
}

#[derive(Clone, Copy)]
enum Way {
    Alone,
    Transaction,
    Script,
}

impl Generator {
    pub(super) fn redis(&mut self, count: usize) -> Vec<Request> {
        let (groups, syntax) = self.dice.pick(&TYPES);
        let mut rows = self.dice.some(12, &rows_where(|it| groups.contains(&it)));
        rows.extend(
            self.dice
                .some(3, &rows_where(|it| ["Keys", "Expiry"].contains(&it))),
        );
        rows.extend(
            [Row {
                group: groups[0],
                syntax,
                is_for_scripts: true,
            }; 3],
        );
        let mut others = rows_where(|it| it != "Transactions");
        others.retain(|it| !it.name().starts_with("EVAL"));
        let ways = self
            .dice
            .some(5, &[Way::Alone, Way::Alone, Way::Transaction, Way::Script]);
        let mut scripts = Vec::new();
        let request = |at| match self.dice.pick(&ways) {
            _ if at == 0 && self.threshold.is_some() => self.command(&rows[rows.len() - 1..]),
            _ if self.dice.one_in(12) => self.command(&others),
            Way::Alone => self.command(&rows),
            Way::Transaction => self.transaction(&rows, &scripts),
            Way::Script => self.script(&rows, &mut scripts),
        };
        (0..count).map(request).collect()
    }

    fn command(&mut self, rows: &[Row]) -> Request {
        let row = self.dice.pick(rows);
        let mut words = self.words(row);
        if words.len() > 1 && !FORMS.contains(&row.syntax) && self.dice.one_in(60) {
            words.pop();
        }
        Request::redis(&words).matching(row.matches())
    }

    /// Half of them use one key.
    fn transaction(&mut self, rows: &[Row], scripts: &[Script]) -> Request {
        let (keys, key) = (self.keys.clone(), self.key());
        if self.dice.one_in(2) {
            self.keys = vec![key.clone()];
        }
        let commands = (0..=self.dice.below(4)).map(|_| match self.dice.one_in(16) {
            true => self.script(rows, &mut scripts.to_vec()),
            false => self.command(rows),
        });
        let (transaction, watch) = (
            Request::transaction(commands),
            Request::redis(&["WATCH", &key]),
        );
        self.keys = keys;
        match self.dice.below(24) {
            0 => watch.then(transaction),
            1 => watch
                .then(self.command(rows))
                .then(Request::redis(&["UNWATCH"]))
                .then(transaction),
            2 => Request::redis(&["MULTI"])
                .then(self.command(rows))
                .then(Request::redis(&["DISCARD"])),
            _ => transaction,
        }
    }

    /// Mostly one that the connection has sent before, as only stored scripts overlap.
    fn script(&mut self, rows: &[Row], known: &mut Vec<Script>) -> Request {
        let is_new = self.dice.one_in(1 + 3 * known.len());
        if is_new {
            known.push(self.new_script(rows));
        }
        let script = &known[if is_new {
            known.len() - 1
        } else {
            self.dice.below(known.len())
        }];
        let (name, source) = match is_new || self.dice.one_in(2) {
            true => ("EVAL", script.text.clone()),
            false => ("EVALSHA", sha1(&script.text)),
        };
        let name = name.to_owned()
            + if !is_new && self.dice.one_in(12) {
                "_RO"
            } else {
                ""
            };
        let mut words = vec![name, source, script.keys.to_string()];
        words.extend((0..script.keys).map(|_| self.key()));
        for &(before, kind) in &script.arguments {
            words.push(self.argument(before, kind, ""));
        }
        Request::redis(&words).matching(script.matches)
    }

    fn new_script(&mut self, rows: &[Row]) -> Script {
        let mut script = Script {
            text: String::new(),
            keys: self.dice.pick(&[1, 1, 1, 2]),
            arguments: Vec::new(),
            matches: Match::Exactly,
        };
        let mut calls = String::new();
        for row in self
            .dice
            .some(3, rows)
            .into_iter()
            .filter(|it| it.is_for_scripts)
        {
            let kinds = expand(row.syntax, &mut self.dice);
            let words =
                self.fill(&kinds)
                    .into_iter()
                    .enumerate()
                    .map(|(at, word)| match kinds[at] {
                        kind if is_key(kind) => {
                            format!("KEYS[{}]", 1 + self.dice.below(script.keys))
                        }
                        kind if kind.ends_with("seconds")
                            || ["value", "member", "time"].contains(&kind) =>
                        {
                            script.arguments.push((kinds[at - 1], kind));
                            format!("ARGV[{}]", script.arguments.len())
                        }
                        _ => format!("'{word}'"),
                    });
            let words = Vec::from_iter(words).join(",");
            calls += &format!("redis.{}({words}),", self.dice.pick(&["call", "pcall"]));
            script.matches = script.matches.max(row.matches());
        }
        let first = self
            .dice
            .pick(&["", "", "", "", SLOW_LUA, "redis.call('PUBLISH','news','') "]);
        script.text = format!("{first}return {{{calls}}}");
        script
    }

    fn words(&mut self, row: Row) -> Vec<String> {
        let kinds = expand(row.syntax, &mut self.dice);
        self.fill(&kinds)
    }

    fn fill(&mut self, kinds: &[&str]) -> Vec<String> {
        let word = |at: usize| match kinds[at] {
            "key-count" => kinds[at + 1..]
                .iter()
                .take_while(|it| is_key(it))
                .count()
                .to_string(),
            kind => self.argument(kinds[at.saturating_sub(1)], kind, kinds[0]),
        };
        (0..kinds.len()).map(word).collect()
    }

    fn argument(&mut self, before: &str, kind: &str, command: &str) -> String {
        let choices: &[&str] = match (before, kind) {
            _ if is_key(kind) => return self.key(),
            (_, "value" | "message") => return self.value(),
            (_, "own") => return format!("*{}*", self.name),
            (_, "milliseconds") if command == "GETLEASE" => &["10"],
            (_, "seconds" | "milliseconds") if self.dice.one_in(10) => &["-1", "0"],
            ("EX", _) | (_, "seconds") => return self.seconds().to_string(),
            ("PX", _) | (_, "milliseconds") => return (1000 * self.seconds()).to_string(),
            ("EXAT", _) | (_, "unix-seconds") => return (NOW_S + self.seconds()).to_string(),
            ("PXAT", _) | (_, "unix-milliseconds") => {
                return (1000 * (NOW_S + self.seconds())).to_string();
            }
            (_, "field" | "member" | "element" | "pivot" | "channel") => &["a", "b", "c", "d"],
            // Other bounds have no defined result among different scores.
            (_, "min") if command.contains("LEX") => &["-"],
            (_, "max") if command.contains("LEX") => &["+"],
            (_, "number" | "score" | "weight" | "count" | "rank" | "length" | "max") => {
                &["1", "2", "3", "7"]
            }
            (_, "start" | "index" | "min") => &["0", "0", "1", "-2"],
            (_, "end") => &["-1", "-1", "1", "5"],
            (_, "offset") => &["0", "1", "9", "300"],
            (_, "bit") => &["0", "1"],
            (_, "cursor" | "token") => &["0"],
            (_, "pattern") => &["*", "[ab]"],
            (_, "type") => &["u4", "i16"],
            (_, "mode") => &["WRAP", "SAT", "FAIL"],
            (_, "default" | "databases") => &[kind],
            _ if !kind.contains(char::is_lowercase) => &[kind],
            _ => panic!("{command} has an argument `{kind}` that the simulation cannot make"),
        };
        self.dice.pick(choices).to_owned()
    }
}

#[derive(Clone)]
struct Script {
    text: String,
    keys: usize,
    /// The kind of each, after the word before it.
    arguments: Vec<(&'static str, &'static str)>,
    matches: Match,
}

fn is_key(kind: &str) -> bool {
    ["key", "new-key", "source", "destination"].contains(&kind)
}
