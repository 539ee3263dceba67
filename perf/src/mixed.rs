//! Random mixes of all kinds of write on a few shared keys, in bursts, over all three protocols and
//! through all nodes. On a healthy cluster no reply may be an error, and no increment may repeat a number.

use std::collections::HashSet;
use std::io::{self, Write};

use crate::chance::Random;
use crate::connection::{Connection, needed};
use crate::resp::{self, Value};
use crate::{fail, http, in_parallel};

pub const CLIENTS: usize = 20;
/// How many commands make up the mix of one round, besides the plain writes.
const MIX_LEN: usize = 8;
/// Each reset starts a counter's own range of so many numbers.
const RANGE: i64 = 1_000_000;

/// `$n` is a counter, `$s` and `$t` are strings, and `$h`, `$l`, `$e` and `$z` collections. `$base` begins a
/// new range, `$value` has a random size, and `$m` is one of few members. `;` separates commands.
const REDIS: &[&str] = &[
    "SET $n $base",
    "SET $s $value",
    "INCR $n",
    "INCRBY $n 1",
    "SET $n $base; INCR $n",
    "SET $n $base NX",
    "SET $n $base XX KEEPTTL",
    "DEL $n",
    "EXPIRE $n 60",
    "PEXPIRE $n 2",
    "GETEX $n EX 60",
    "GETDEL $n",
    "MULTI; INCR $n; EXPIRE $n 60; EXEC",
    "MULTI; INCR $n; SET $s $value; EXEC",
    "EVAL return(redis.call('INCR',KEYS[1])) 1 $n",
    "SET $s $value; EXPIRE $s 60",
    "SET $s $value GET",
    "SETEX $s 60 $value",
    "SETNX $s $value",
    "GETSET $s $value",
    "GETEX $s PERSIST",
    "GET $s",
    "APPEND $s $m",
    "SETRANGE $s 3 $m",
    "PERSIST $s",
    "UNLINK $s",
    "MSET $s $value $t $value",
    "DEL $s $t $h $l $e $z",
    "HSET $h $m $value; HDEL $h $m",
    "HINCRBY $h count 1; HSETNX $h $m 1; EXPIRE $h 60",
    "RPUSH $l $m; LPUSH $l $m; LTRIM $l 0 99; LPOP $l",
    "SADD $e $m; SREM $e $m; SPOP $e",
    "ZADD $z 1 $m; ZINCRBY $z 1 $m; ZREM $z $m",
];

/// What follows `<` is the data block.
const MEMCACHED: &[&str] = &[
    "set $n 0 0 < $base",
    "set $s 0 60 < $value",
    "incr $n 1",
    "add $n 0 0 < $base",
    "delete $n",
    "touch $n 60",
    "replace $s 0 0 < $value",
    "append $s 0 0 < $m",
    "prepend $s 0 0 < $m",
    "delete $s",
];

/// The method, the path, perhaps a header, and after `<` the body.
const HTTP: &[&str] = &[
    "PUT $n < $base",
    "PUT $s?ttl=60s < $value",
    "POST $n/add?by=1&initial=0",
    "PUT $n If-None-Match:* < $base",
    "PUT $n X-Cache-Consistency:ALL < $base",
    "GET $n X-Cache-Consistency:LINEARIZABLE",
    "DELETE $n",
    "PATCH $s?ttl=60s",
    "POST $s/append < $m",
    "DELETE $s",
    "DELETE $h",
];

/// One round: all clients draw from one mix.
#[derive(Clone, Copy, Debug)]
pub struct Round {
    pub seed: u64,
    /// How many bursts each client sends.
    pub bursts: usize,
    /// Whether other keys are written meanwhile, to keep full nodes evicting.
    pub fills: bool,
}

/// Runs a round through nodes, given the addresses of their HTTP, Redis and memcached ports. Returns how
/// many replies there were.
pub fn run(round: Round, nodes: &[[String; 3]]) -> io::Result<usize> {
    let results = in_parallel(0..CLIENTS, |number| {
        let mut client = Client::new(round, number);
        client.run(&nodes[number % nodes.len()]).map(|()| client)
    });
    let seed = round.seed;
    let clients = results.or_else(|error| fail(format!("mix {seed}: {error}")))?;
    let mut seen = HashSet::new();
    // A counter that was deleted or evicted starts again below the first range.
    let mut counts = clients.iter().flat_map(|client| &client.counts);
    match counts.find(|&&count| count > RANGE && !seen.insert(count)) {
        Some(count) => fail(format!("mix {seed}: two increments returned {count}")),
        None => Ok(clients.iter().map(|client| client.replies).sum()),
    }
}

struct Client {
    round: Round,
    random: Random,
    /// The commands of this round: for HTTP, Redis and memcached.
    mixes: [Vec<&'static str>; 3],
    /// How many sets of keys the clients share.
    tags: usize,
    value_bits: usize,
    last_range: i64,
    counts: Vec<i64>,
    replies: usize,
}

impl Client {
    fn new(round: Round, number: usize) -> Self {
        let mut shared = Random::new(round.seed);
        let mixes = [HTTP, REDIS, MEMCACHED].map(|all| {
            let drawn = (0..MIX_LEN).map(|_| all[shared.below(all.len())]);
            all[..2].iter().copied().chain(drawn).collect()
        });
        Self {
            round,
            random: Random::new(round.seed ^ (number as u64 + 1) << 32),
            mixes,
            tags: 1 + shared.below(3),
            value_bits: [7, 13, 19][shared.below(3)],
            last_range: number as i64,
            counts: Vec::new(),
            replies: 0,
        }
    }

    fn run(&mut self, [http, redis, memcached]: &[String; 3]) -> io::Result<()> {
        let mut http = Connection::open(http)?;
        let mut redis = Connection::open(redis)?;
        let mut memcached = Connection::open(memcached)?;
        for _ in 0..self.round.bursts {
            let protocol = [0, 1, 1, 2][self.random.below(4)];
            let depth = [1, 1, 4, 16][self.random.below(4)];
            let burst = Vec::from_iter((0..depth).map(|_| self.draw(protocol)));
            match protocol {
                0 => self.send_http(&mut http, &burst)?,
                1 => self.send_redis(&mut redis, &burst)?,
                _ => self.send_memcached(&mut memcached, &burst)?,
            }
            if self.round.fills {
                let key = format!("filler-{}", self.random.below(usize::MAX));
                redis.ask(&["SET", &key, &"f".repeat(30_000)])?;
            }
        }
        Ok(())
    }

    /// A command of the mix, with its placeholders filled in.
    fn draw(&mut self, protocol: usize) -> String {
        let mix = &self.mixes[protocol];
        let mut parts = mix[self.random.below(mix.len())].split('$');
        let mut command = parts.next().unwrap_or_default().to_owned();
        let tag = format!("mix{}-{}", self.round.seed, self.random.below(self.tags));
        for part in parts {
            let rest = part.trim_start_matches(char::is_alphabetic);
            command += &match &part[..part.len() - rest.len()] {
                "base" => {
                    self.last_range += CLIENTS as i64;
                    (self.last_range * RANGE).to_string()
                }
                "value" => "v".repeat(1 << self.random.below(self.value_bits)),
                "m" => format!("m{}", self.random.below(8)),
                key => format!("{{{tag}}}{key}"),
            };
            command += rest;
        }
        command
    }

    fn send_redis(&mut self, connection: &mut Connection, burst: &[String]) -> io::Result<()> {
        let commands = Vec::from_iter(burst.iter().flat_map(|step| step.split("; ")));
        let requests = commands.iter().map(|it| resp::request(it.split(' ')));
        let replies = connection.ask_all(&Vec::from_iter(requests))?;
        for (command, reply) in commands.iter().zip(&replies) {
            for part in reply.elements().iter().chain([reply]) {
                match part {
                    Value::Error(error) => return refused(command, error),
                    // No length or other integer reaches the first range.
                    Value::Integer(count) => self.counts.push(*count),
                    _ => {}
                }
            }
        }
        self.replies += replies.len();
        Ok(())
    }

    fn send_memcached(&mut self, connection: &mut Connection, burst: &[String]) -> io::Result<()> {
        let requests = burst.iter().map(|command| match command.split_once(" < ") {
            Some((line, data)) => format!("{line} {}\r\n{data}\r\n", data.len()),
            None => format!("{command}\r\n"),
        });
        let requests = String::from_iter(requests);
        connection.stream.write_all(requests.as_bytes())?;
        for command in burst {
            let reply = needed(connection.read_until("\r\n"))?;
            if reply.contains("ERROR") {
                return refused(command, &reply);
            }
            self.counts.extend(reply.trim().parse::<i64>());
        }
        self.replies += burst.len();
        Ok(())
    }

    fn send_http(&mut self, connection: &mut Connection, burst: &[String]) -> io::Result<()> {
        let requests = burst.iter().map(|command| {
            let (head, body) = command.split_once(" < ").unwrap_or((command, ""));
            let words = Vec::from_iter(head.split(' '));
            let path = words[1].replace('{', "/v1/cache/%7B").replace('}', "%7D");
            let header = words.get(2).map_or(String::new(), |it| format!("{it}\r\n"));
            http::request(words[0], &path, &header, body.as_bytes())
        });
        let requests = Vec::from_iter(requests).concat();
        connection.stream.write_all(&requests)?;
        for command in burst {
            let answer = connection.answer()?;
            match answer.status {
                200 if command.contains("/add") => {
                    self.counts.extend(answer.json()["value"].as_i64());
                }
                200 | 404 | 412 => {}
                _ => return refused(command, &answer.text()),
            }
        }
        self.replies += burst.len();
        Ok(())
    }
}

fn refused(command: &str, error: &str) -> io::Result<()> {
    fail(format!("{command:.60}: {error}"))
}
