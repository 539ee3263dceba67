//! The Redis commands that a scenario can send instead of GET and SET.

use std::sync::LazyLock;

use aws_lc_rs::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};

use crate::resp::request;

/// A fixed-window rate limiter.
pub const LIMITER: &str = "\
local count = redis.call('INCR', KEYS[1])
if count == 1 then redis.call('PEXPIRE', KEYS[1], ARGV[1]) end
return count";

static LIMITER_SHA: LazyLock<String> = LazyLock::new(|| {
    let sha = digest(&SHA1_FOR_LEGACY_USE_ONLY, LIMITER.as_bytes());
    let digits = sha.as_ref().iter().map(|byte| format!("{byte:02x}"));
    digits.collect()
});

/// The length of a value in a hash.
pub const FIELD_BYTES: usize = 16;

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum RedisCommand {
    Incr,
    Expire,
    Limiter,
    Hget,
    Hset,
    Sadd,
    Zadd,
}

impl RedisCommand {
    /// The request that gives a key its first value. The reply is OK or an integer.
    pub fn setup(self, key: &str, members: usize, value_bytes: usize) -> Vec<u8> {
        let (name, arguments): (_, &dyn Fn(usize) -> Vec<String>) = match self {
            Self::Incr => return request(["SET", key, "0"]),
            Self::Expire => return request(["SET", key, &"v".repeat(value_bytes)]),
            Self::Limiter => return self.request(key, 0, false),
            Self::Hget | Self::Hset => ("HSET", &|number| vec![member(number), field('v')]),
            Self::Sadd => ("SADD", &|number| vec![member(number)]),
            Self::Zadd => ("ZADD", &|number| vec![number.to_string(), member(number)]),
        };
        let words = [name, key].map(str::to_owned).into_iter();
        request(words.chain((0..members).flat_map(arguments)))
    }

    /// Whether each request is followed by one that undoes it. Without that, a request would change
    /// nothing when it is repeated.
    pub fn is_undone(self) -> bool {
        matches!(self, Self::Hset | Self::Sadd | Self::Zadd)
    }

    /// The request for one member of a key, or the one that `undoes` it.
    pub fn request(self, key: &str, number: usize, undoes: bool) -> Vec<u8> {
        let member = member(number);
        match (self, undoes) {
            (Self::Incr, _) => request(["INCR", key]),
            (Self::Expire, _) => request(["EXPIRE", key, "3600"]),
            (Self::Limiter, _) => request(["EVALSHA", &LIMITER_SHA, "1", key, "60000"]),
            (Self::Hget, _) => request(["HGET", key, &member]),
            (Self::Hset, false) => request(["HSET", key, &member, &field('w')]),
            (Self::Hset, true) => request(["HSET", key, &member, &field('v')]),
            (Self::Sadd, false) => request(["SADD", key, &format!("new-{member}")]),
            (Self::Sadd, true) => request(["SREM", key, &format!("new-{member}")]),
            // The member moves to the end, as in a sliding window, and back.
            (Self::Zadd, false) => request(["ZADD", key, "1800000000000", &member]),
            (Self::Zadd, true) => request(["ZADD", key, &number.to_string(), &member]),
        }
    }
}

fn member(number: usize) -> String {
    format!("member{number}")
}

fn field(letter: char) -> String {
    letter.to_string().repeat(FIELD_BYTES)
}
