"""What the sweep sends for each row of the table of Redis commands.

A request is a line of words, and `;` separates the commands of one request. These words are replaced:

    @hash       the connection's own key of that name, which holds what VALUES says
    @@hash      the same, in the connection's hash tag
    <old>       a member in the middle of each collection, another in each request; <score> is its score and its rank
    <n>         the number of the request; <n-1> is that of the one before
    <any>       a number below the size of the case's collection, another in each request
    <100KB>     a string of that size
    <100keys>   so many keys, others in each request; <100pairs> gives each of them a value
    <cursor>    0, and then each cursor that is returned, until the scan ends
"""

import hashlib
import re
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path

TABLE = Path(__file__).resolve().parents[2] / "docs/reference/redis-commands.md"
WRITES = set(re.findall(r"(?m)^\| `(\w+).* \| write", TABLE.read_text()))
MEMBERS = 20_000
LARGE_STRING = hashlib.shake_128().hexdigest(50_000)
READ_SCRIPT, WRITE_SCRIPT = (f"return(redis.call('{name}',KEYS[1],unpack(ARGV)))" for name in ("HGET", "HSET"))
READ_SHA, WRITE_SHA = (hashlib.sha1(script.encode()).hexdigest() for script in (READ_SCRIPT, WRITE_SCRIPT))


def member(number: int) -> str:
    return f"member:{number:05}"


def members(words: Callable[[int], list[str]] = lambda n: [member(n)], count: int = MEMBERS) -> list[str]:
    return [word for number in range(0, MEMBERS, MEMBERS // count) for word in words(number)]


# The command that makes each value, and its arguments after the key. Other keys begin absent.
VALUES = {
    "string": ("SET", [LARGE_STRING]),
    "string10KB": ("SET", [LARGE_STRING[:10_000]]),
    "string100B": ("SET", [LARGE_STRING[:100]]),
    "hll": ("PFADD", members()),
    "hash": ("HSET", members(lambda n: [member(n), str(n)])),
    "list": ("RPUSH", members()),
    "set": ("SADD", members()),
    "set20": ("SADD", members(count=20)),
    "zset": ("ZADD", members(lambda n: [str(n), member(n)])),
    "zset20": ("ZADD", members(lambda n: [str(n), member(n)], 20)),
    "lex": ("ZADD", members(lambda n: ["0", member(n)])),
}


@dataclass(frozen=True)
class Case:
    request: str
    # Sent before each request, and not measured.
    before: str = ""
    # The request uses its values up, so they are made anew for each.
    consumes: bool = False
    # The reply may differ from Valkey's in its length or its number.
    varies: bool = False
    connections: int = 8
    database: int = 0
    # Database 0 has 200,000 keys other:* and 2,000 keys page:*, and database 1 has 100 keys page:*.
    crowded: bool = False
    # So many requests form a pipeline.
    depth: int = 1
    # The request uses the collection of this size that `sized_values` makes, and leaves its size as it is.
    size: int = 0
    note: str = ""

    @property
    def commands(self) -> set[str]:
        return {command.split()[0] for command in self.request.split(";")}

    @property
    def writes(self) -> bool:
        return not self.commands.isdisjoint(WRITES)

    @property
    def name(self) -> str:
        request = self.request.replace("@@", "{tag}").replace("@", "")
        request = request.replace(READ_SCRIPT, "<HGET>").replace(READ_SHA, "<HGET>")
        request = request.replace(WRITE_SCRIPT, "<HSET>").replace(WRITE_SHA, "<HSET>")
        return f"{request} ({self.note})" if self.note else request


def cases(requests: str, consumes: bool = False, varies: bool = False) -> list[Case]:
    return [Case(it.strip(), consumes=consumes, varies=varies) for it in re.split(r"[|\n]", requests.strip())]


CASES = [
    Case("GET @string100B", note="for scale"),
    Case("SET @new <n>", note="for scale"),
    *cases("""
        APPEND @string x | GET @string | GETRANGE @string 50000 50099 | GETSET @string <100KB> | MGET @string @string10KB
        MSET @string <100KB> @new <100KB> | MSET @@string <100KB> @@new <100KB> | PSETEX @string 900000 <100KB>
        SET @string <100KB> | SET @string <100KB> XX | SET @string <100KB> KEEPTTL | SET @string x NX
        SETEX @string 900 <100KB> | SETRANGE @string 50000 <n> | STRLEN @string | SUBSTR @string 50000 50099
        DECR @counter | DECRBY @counter 2 | INCR @counter | INCRBY @counter 2 | INCRBYFLOAT @counter 0.5
        BITCOUNT @string | BITFIELD @string INCRBY u8 400000 1 | BITFIELD_RO @string GET u8 400000
        BITOP OR @new @string @string10KB | BITPOS @string 1 | GETBIT @string 400000 | SETBIT @string <n>000 1
        PFADD @hll new<n> | PFCOUNT @hll | PFMERGE @new @hll
        COPY @string @new REPLACE | COPY @hash @new REPLACE | EXISTS @string | EXISTS @hash | TOUCH @hash | TYPE @hash
        EXPIRE @string 900<n> | EXPIRE @hash 900<n> | EXPIREAT @string 40000<score> | EXPIRETIME @string
        PEXPIRE @zset 900000<n> | PEXPIREAT @string 40000<score>000 | PEXPIRETIME @string | PTTL @hash | TTL @string
        HDEL @hash <old> | HEXISTS @hash <old> | HGET @hash <old> | HGETALL @hash | HINCRBY @hash <old> 1
        HINCRBYFLOAT @hash <old> 0.5 | HKEYS @hash | HLEN @hash | HMGET @hash <old> absent | HMSET @hash <old> x
        HRANDFIELD @hash | HSCAN @hash <cursor> COUNT 1000 | HSET @hash new<n> x | HSETNX @hash new<n> x
        HSTRLEN @hash <old> | HVALS @hash
        LINDEX @list <score> | LINSERT @list BEFORE <old> x | LLEN @list | LMOVE @list @new LEFT RIGHT
        LMOVE @@list @@new LEFT RIGHT | LMPOP 1 @list LEFT | LPOP @list | LPOS @list <old> | LPUSH @list x | LPUSHX @list x
        LRANGE @list 0 19 | LRANGE @list 0 -1 | LREM @list 1 <old> | LSET @list <score> x | LTRIM @list 0 -2 | RPOP @list
        RPOPLPUSH @list @new | RPUSH @list x | RPUSHX @list x
        SADD @set new<n> | SCARD @set | SDIFF @set20 @set | SDIFFSTORE @new @set20 @set | SINTERCARD 2 @set20 @set
        SINTER @@set20 @@set | SINTERSTORE @new @set20 @set | SISMEMBER @set <old> | SMEMBERS @set
        SMISMEMBER @set <old> absent | SMOVE @set @new <old> | SPOP @set | SRANDMEMBER @set | SRANDMEMBER @set 10
        SREM @set <old> | SSCAN @set <cursor> COUNT 1000 | SUNION @set20 @set | SUNIONSTORE @new @set20 @set
        ZADD @zset <score> new<n> | ZCARD @zset | ZCOUNT @zset 5000 15000 | ZDIFF 2 @zset20 @zset
        ZDIFFSTORE @new 2 @zset20 @zset | ZINCRBY @zset 5000 <old> | ZINTER 2 @zset20 @zset | ZINTERCARD 2 @zset20 @zset
        ZINTERSTORE @new 2 @zset20 @zset | ZLEXCOUNT @lex [<old> + | ZMPOP 1 @zset MIN | ZMSCORE @zset <old> absent
        ZPOPMAX @zset | ZPOPMIN @zset | ZRANDMEMBER @zset | ZRANGE @zset 10000 10019 | ZRANGE @zset 0 -1 WITHSCORES
        ZRANGEBYLEX @lex [<old> + LIMIT 0 20 | ZRANGEBYSCORE @zset <score> +inf LIMIT 0 20 | ZRANGESTORE @new @zset 0 19
        ZRANK @zset <old> | ZREM @zset <old> | ZREMRANGEBYLEX @lex [<old> [<old> | ZREMRANGEBYRANK @zset 0 0
        ZREMRANGEBYSCORE @zset -inf <n> | ZREVRANGE @zset 0 19 | ZREVRANGEBYLEX @lex [<old> - LIMIT 0 20
        ZREVRANGEBYSCORE @zset <score> -inf LIMIT 0 20 | ZREVRANK @zset <old> | ZSCAN @zset <cursor> COUNT 1000
        ZSCORE @zset <old> | ZUNION 2 @zset20 @zset | ZUNIONSTORE @new 2 @zset20 @zset
        MULTI; HSET @hash new<n> x; EXPIRE @hash 900; EXEC | MULTI; SADD @@set new<n>; SET @@new x; EXEC
        WATCH @hash; MULTI; HSET @hash new<n> x; EXEC
    """),
    *cases("""
        GETDEL @string | MSETNX @@new <100KB> @@other <100KB> | SETNX @new <100KB> | DEL @string | DEL @hash
        UNLINK @zset | RENAME @string @new | RENAME @hash @new | RENAME @@hash @@new | RENAMENX @set @new
    """, consumes=True),
    *cases("DUMP @hash | OBJECT ENCODING @hash | MEMORY USAGE @hash", varies=True),
    Case("DELIFEQ @new <100KB>", before="SET @new <100KB>"),
    Case("PERSIST @string", before="EXPIRE @string 900"),
    Case(f"EVAL {WRITE_SCRIPT} 1 @hash new<n> x"),
    Case(f"EVALSHA {WRITE_SHA} 1 @hash new<n> x"),
    Case(f"EVAL_RO {READ_SCRIPT} 1 @hash <old>"),
    Case(f"EVALSHA_RO {READ_SHA} 1 @hash <old>"),
    Case("GETEX @string EX 900", connections=48),
    Case("EXPIRE @string10KB 900", connections=48),
    Case("SINTER @set20 @set"),
    Case("UNLINK <100keys>", connections=48, note="absent"),
    Case("UNLINK <100keys>", before="MSET <100pairs>", connections=48, note="present"),
    Case("SCAN <cursor> MATCH page:* COUNT 1000", connections=1, crowded=True, database=1, note="database of 100"),
    Case("SCAN <cursor> MATCH page:* COUNT 1000", connections=1, crowded=True, note="2,000 of 202,000"),
    Case("KEYS page:*", connections=1, crowded=True, note="2,000 of 202,000"),
    Case("RANDOMKEY", crowded=True, varies=True),
    Case("DBSIZE", crowded=True, varies=True),
    Case("FLUSHDB", before="MSET <100pairs>", connections=1, crowded=True, database=2, note="database of 100"),
]

# Commands on single members, for --sizes. Each collection's key ends in its size.
SIZED_REQUESTS = [
    "HGET @@hash{size} member:<any>",
    "HSET @@hash{size} member:<any> <n>.{depth}",
    "LINDEX @@list{size} <any>",
    "RPUSH @@list{size} member:<any>; LPOP @@list{size}",
    "SISMEMBER @@set{size} member:<any>",
    "SADD @@set{size} new<n>; SREM @@set{size} new<n-1>",
    "ZSCORE @@zset{size} member:<any>",
    "ZADD @@zset{size} <n>.{depth} member:<any>",
]
SIZED_FILLS = {"hash": "HSET member:{0} {0}", "list": "RPUSH member:{0}", "set": "SADD member:{0}", "zset": "ZADD {0} member:{0}"}


def sized_cases(sizes: list[int]) -> list[list[Case]]:
    """For each request, alone and pipelined, a case of each size."""
    return [
        [Case(request.format(size=size, depth=depth), connections=1, depth=depth, size=size, note=note) for size in sizes]
        for request in SIZED_REQUESTS
        for depth, note in ((1, "alone"), (16, "pipelined"))
    ]


def sized_values(case: Case) -> Iterator[list[str]]:
    """The commands that fill the case's collection."""
    key = case.request.split()[1].removeprefix("@@")
    command, words = SIZED_FILLS[key.removesuffix(str(case.size))].split(" ", 1)
    for first in range(0, case.size, 1000):
        numbers = range(first, min(case.size, first + 1000))
        yield [command, f"{{0}}{key}", *" ".join(map(words.format, numbers)).split()]


# Why a section or a row of the table has no case.
LEFT_OUT = {
    "Leases": "Valkey has none",
    "PubSub": "no value is stored; `hypercache-perf pubsub` measures delivery",
    "Connection": "no value is read or written",
    "DISCARD UNWATCH": "only the connection's state changes",
    "FUNCTION SCRIPT ACL CLUSTER COMMAND CONFIG INFO ROLE SENTINEL SLOWLOG TIME WAIT": "no value is read or written",
    "FLUSHALL": "it would delete the values of the other cases; FLUSHDB has a case",
}


def uncovered_rows() -> list[str]:
    """The commands of the table that have neither a case nor a reason."""
    covered = {command for case in CASES for command in case.commands}
    covered.update(" ".join(LEFT_OUT).split())
    sections = TABLE.read_text().split("\n## ")[1:]
    rows = [(it.partition("\n")[0], name) for it in sections for name in re.findall(r"(?m)^\| `(\w+)", it)]
    if not rows:
        raise SystemExit(f"{TABLE} has no table of commands")
    return [name for section, name in rows if covered.isdisjoint({section, name})]
