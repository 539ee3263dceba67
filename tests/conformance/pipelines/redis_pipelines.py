"""Pipelines of Redis requests. `;` separates the commands of a transaction, and double quotes enclose a script."""

import random
import re
from collections.abc import Iterator
from typing import BinaryIO, NamedTuple

from kinds import Kind, Protocol, Source, in_turn, mixed, mixes, one_of
from nodes import REDIS
from protocols import Reply, send


def shown(reply: Reply, command: str) -> str:
    """A reply without the time that has passed, and without an order that Redis leaves open."""
    if command == "PING":
        return "the slow script has ended, or was stopped"
    if isinstance(reply.contents, list):
        items = [shown(item, "") for item in reply.contents]
        if command == "HGETALL":
            items = [f"{field}={value}" for field, value in zip(items[::2], items[1::2], strict=True)]
        return f"[{' '.join(sorted(items) if command in ('HGETALL', 'SMEMBERS') else items)}]"
    if command in ("TTL", "PTTL") and reply.kind == ":" and int(reply.contents) > 0:
        return f":{round(int(reply.contents), -3 if command == 'TTL' else -6)}"
    if reply.contents is None:
        return f"{reply.kind}(nil)"
    return reply.kind + repr(re.sub(rb"\0{4,}", lambda zeros: b"<%d zeros>" % len(zeros[0]), reply.contents))[2:-1]


def read_replies(stream: BinaryIO, commands: list[list[str]]) -> Iterator[str]:
    # A script returns the reply to its last call.
    names = [re.findall(r"call\('(\w+)", it[1])[-1] if it[0].startswith("EVAL") else it[0] for it in commands]
    for name in names:
        if not (reply := Reply.read(stream)):
            raise ConnectionError("the server has closed the connection")
        if name == "EXEC" and isinstance(reply.contents, list):
            queued = names[names.index("MULTI") + 1 : -1]
            yield f"[{' '.join(shown(*it) for it in zip(reply.contents, queued, strict=True))}]"
        else:
            yield shown(reply, name)


def exchange(stream: BinaryIO, requests: list[str]) -> list[str]:
    parsed = [[[word.strip('"') for word in re.findall(r'"[^"]*"|\S+', it)] for it in request.split(";")] for request in requests]
    commands = (command for request in parsed for command in request)
    send(stream, "".join(f"*{len(it)}\r\n" + "".join(f"${len(word)}\r\n{word}\r\n" for word in it) for it in commands).encode())
    return [" ".join(read_replies(stream, request)) for request in parsed]


INSPECTION = ["TTL <key>", "GET <key>", "HGETALL <key>", "SMEMBERS <key>", "ZRANGE <key> 0 -1 WITHSCORES", "LRANGE <key> 0 -1"]
RESP = Protocol("redis", REDIS, exchange, INSPECTION)


def transaction(source: Source, first: str = "MULTI") -> Source:
    return lambda dice, place: "; ".join([first, *(source(dice, place) for _ in range(dice.randint(1, 3))), "EXEC"])


def script(*sources: Source, command: str = "EVAL") -> Source:
    """A script with one call from each source."""

    def make(dice: random.Random, place: int) -> str:
        calls, arguments = [], []
        for source in sources:
            name, _, *words = source(dice, place).split()
            rest = "".join(f", ARGV[{len(arguments) + at + 1}]" for at in range(len(words)))
            calls.append(f"redis.pcall('{name}', KEYS[1]{rest})")
            arguments += words
        text = " ".join([*calls[:-1], "return", calls[-1]])
        return " ".join([command, f'"{text}" 1 <key>', *arguments])

    return make


class Value(NamedTuple):
    setup: str
    reads: str
    updates: str
    # These may release a lock, so a script that makes them follows other rules.
    removals: str


STRING = Value(
    "SET <key> v1",
    "GET <key> | MGET <key> | STRLEN <key> | GETRANGE <key> 1 <n> | GETBIT <key> <n> | BITCOUNT <key>",
    """APPEND <key> <n> | SETRANGE <key> <n> x<i> | SETBIT <key> <i> 1 | SET <key> v<n> NX | SET <key> v<n> XX KEEPTTL
       SETNX <key> v<n> | GETSET <key> v<n> | SET <key> v<n> GET | SET <key> v<n> IFEQ v<n>""",
    "GETDEL <key>",
)
COUNTER = Value(
    "SET <key> 7",
    "GET <key> | STRLEN <key>",
    "INCR <key> | DECR <key> | INCRBY <key> <n> | DECRBY <key> <n> | INCRBYFLOAT <key> <n> | SET <key> 0 NX EX <ttl>",
    "GETDEL <key>",
)
HASH = Value(
    "HSET <key> m1 1 m2 2",
    "HGET <key> m<n> | HMGET <key> m<n> m<n> | HLEN <key> | HEXISTS <key> m<n> | HGETALL <key>",
    "HSET <key> m<n> <i> | HSETNX <key> m<n> <i> | HINCRBY <key> m<n> <n>",
    "HDEL <key> m<n> m<n>",
)
SET = Value(
    "SADD <key> m1 m2",
    "SISMEMBER <key> m<n> | SMISMEMBER <key> m<n> m<n> | SCARD <key> | SMEMBERS <key>",
    "SADD <key> m<n> | SADD <key> m<n> m<i>",
    "SREM <key> m<n> m<n>",
)
SORTED_SET = Value(
    "ZADD <key> 1 m1 2 m2",
    "ZCARD <key> | ZCOUNT <key> <i-9> <i> | ZSCORE <key> m<n> | ZRANK <key> m<n> | ZRANGE <key> 0 <n> WITHSCORES",
    "ZADD <key> <i> m<i> | ZADD <key> NX <i> m<n> | ZADD <key> GT CH <i> m<n> | ZINCRBY <key> <n> m<n>",
    "ZREMRANGEBYSCORE <key> -inf <i-9> | ZREM <key> m<n> | ZPOPMIN <key>",
)
LIST = Value(
    "RPUSH <key> m1 m2",
    "LLEN <key> | LINDEX <key> -<n> | LRANGE <key> 0 <n> | LPOS <key> m<n>",
    "RPUSH <key> m<i> | LPUSH <key> m<n> | RPUSHX <key> m<n> | LSET <key> <n> m<i> | LINSERT <key> BEFORE m<n> m<i>",
    "LPOP <key> | RPOP <key> 2 | LTRIM <key> 1 -1 | LREM <key> 1 m<n>",
)
# From 16 KiB on, values are changed by patches.
PADDING = "".join(f" {1000 + number} {number:0100}" for number in range(240))
VALUES = {
    "string": STRING,
    "counter": COUNTER,
    "hash": HASH,
    "set": SET,
    "sorted set": SORTED_SET,
    "list": LIST,
    "large string": Value("SETRANGE <key> 20000 x", STRING.reads, "SETRANGE <key> <n><i>0 x<n> | SETBIT <key> <i> 1", ""),
    "large hash": HASH._replace(setup=HASH.setup + PADDING),
    "large sorted set": SORTED_SET._replace(setup=SORTED_SET.setup + PADDING),
}

KEY_READS = one_of("EXISTS <key> | TYPE <key> | TTL <key> | PTTL <key>")
# Mostly deletes, because after a SET the commands of a collection only fail.
PLAIN_WRITES = one_of("SET <key> <i> | SET <key> <i> EX <ttl> | DEL <key> | DEL <key> | UNLINK <key>")
TTL_CHANGES = one_of("""EXPIRE <key> <ttl> | PEXPIRE <key> <ttl>000 | EXPIRE <key> <ttl> NX | EXPIRE <key> <ttl> GT
    EXPIRE <key> <ttl> LT | PERSIST <key> | GETEX <key> EX <ttl> | EXPIRE <key> 0 XX""")
WRONG_TYPES = one_of("""GET <key> | INCR <key> | HGET <key> m1 | HDEL <key> m1 | SCARD <key> | SREM <key> m1 | ZCARD <key>
    ZADD <key> XX 1 m1 | LLEN <key> | LPUSHX <key> m1""")


def kinds_of(name: str, value: Value) -> Iterator[Kind]:
    updates, reads = one_of(value.updates), mixed(one_of(value.reads), one_of(value.reads), KEY_READS)
    changes = mixed(updates, updates, one_of(value.removals or value.updates))
    any_command = mixed(changes, changes, changes, reads, reads, TTL_CHANGES, PLAIN_WRITES, WRONG_TYPES)
    return mixes(RESP, name, value.setup, changes, {
        "reads": reads,
        "plain writes": PLAIN_WRITES,
        "TTLs": TTL_CHANGES,
        "wrong types": WRONG_TYPES,
        "transactions": transaction(any_command),
        "reading transactions": transaction(reads),
        "scripts": mixed(script(updates), script(updates, reads)),
        "removing scripts": script(mixed(changes, TTL_CHANGES), any_command),
        "reading scripts": mixed(script(reads), script(reads, command="EVAL_RO")),
    })


def after_slow_script(source: Source) -> Source:
    """The slow one has no key, so it runs on the connection's core, which may not be the key's."""
    slow = "EVAL \"for _ = 1, 2e7 do end return redis.pcall('PING')\" 0"
    return lambda dice, place: source(dice, place) if place else slow


WINDOW = ["ZREMRANGEBYSCORE <key> -inf <i-9>", "ZADD <key> <i> m<i>", "ZCARD <key>", "EXPIRE <key> 100000"]
INCR, EXPIRE, ABSENT = one_of("INCR <key>"), one_of("EXPIRE <key> 100000"), "EXISTS <key>"
KINDS = [
    Kind(RESP, "limiter: transaction", ABSENT, in_turn("MULTI; INCR <key>; EXPIRE <key> 100000; EXEC")),
    Kind(RESP, "limiter: script", ABSENT, script(INCR, EXPIRE)),
    *(Kind(RESP, f"limiter: script after a slow one, key {number}", ABSENT, after_slow_script(script(INCR, EXPIRE))) for number in range(4)),
    Kind(RESP, "limiter: INCR and PTTL", "SET <key> 0 EX 100000", in_turn("INCR <key> | PTTL <key>")),
    Kind(RESP, "session: GET and EXPIRE", STRING.setup, in_turn("GET <key> | EXPIRE <key> 100000")),
    Kind(RESP, "session: SET and GET", ABSENT, in_turn("SET <key> <i> | GET <key>")),
    Kind(RESP, "sliding window: commands", ABSENT, in_turn("|".join(WINDOW))),
    Kind(RESP, "sliding window: transaction", ABSENT, in_turn("; ".join(["MULTI", *WINDOW, "EXEC"]))),
    Kind(RESP, "sliding window: script", ABSENT, script(*map(one_of, WINDOW))),
    Kind(RESP, "lock: SET NX and DELIFEQ", ABSENT, in_turn("SET <key> v<n> NX EX <ttl> | DELIFEQ <key> v<n>")),
    Kind(RESP, "counter: scripts in transactions", ABSENT, transaction(mixed(INCR, script(INCR))), "such a transaction takes its turn"),
    Kind(RESP, "counter: WATCH", ABSENT, mixed(INCR, transaction(INCR, "WATCH <key>; MULTI")), "WATCH runs alone"),
    *(kind for name, value in VALUES.items() for kind in kinds_of(name, value)),
]
