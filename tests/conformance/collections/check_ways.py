"""Sends every command on keys through every way of running, and compares its reply and its effect with Valkey's."""

import os
import re
import tempfile
import unittest
from pathlib import Path

import install
from check import QUORUM, Client, normal
from nodes import REDIS, Cluster, claim_network, redis_server

REFERENCE = Path(__file__).parents[3] / "docs/reference/redis-commands.md"
# These have no keys, or replies that describe the server.
LEFT_OUT = {"MEMORY", "PING", "ECHO", "TIME", "PUBLISH", "SPUBLISH", "SCAN", "KEYS", "SELECT"}
LATER = 4_000_000_000

# Each key's first command and the read of all its contents. A word that begins with @ is a key.
KEYS = {
    "@text": (f"SET @text 10 EXAT {LATER}", "GET @text"),
    "@plain": ("SET @plain word", "GET @plain"),
    "@hash": ("HSET @hash a 1", "HGETALL @hash"),
    "@list": ("RPUSH @list a b c a", "LRANGE @list 0 -1"),
    "@set": ("SADD @set a b c", "SMEMBERS @set"),
    "@one": ("SADD @one a", "SMEMBERS @one"),
    "@sorted": ("ZADD @sorted 1 a 2 b 3 c", "ZRANGE @sorted 0 -1 WITHSCORES"),
    "@top": ("ZADD @top 5 a", "ZRANGE @top 0 -1 WITHSCORES"),
    "@counter": ("PFADD @counter a b c", "PFCOUNT @counter"),
    "@single": ("PFADD @single z", "PFCOUNT @single"),
    "@large": ("SETRANGE @large 20000 word", "GET @large"),
    "@new": ("DEL @new", "TYPE @new"),
}
REQUESTS = [request.split() for request in f"""
    APPEND @text 1; GET @text; GETDEL @text; GETEX @text PERSIST; GETRANGE @plain 1 2; GETSET @text 2; MGET @text @new @set;
    MSET @text 1 @new 2; MSETNX @new 1 @new 2; PSETEX @new 90000 1; SET @text 2 XX GET KEEPTTL; SETEX @new 90 1; SETNX @new 1;
    SETRANGE @plain 2 xyz; STRLEN @plain; SUBSTR @plain 0 1; DECR @text; DECRBY @text 3; INCR @new; INCR @plain; INCRBY @text 3;
    INCRBYFLOAT @text 0.5; COPY @text @plain REPLACE; DEL @text @new @set; DELIFEQ @text 10; EXISTS @text @new @text;
    OBJECT ENCODING @hash; RENAME @text @plain; RENAMENX @set @new; TOUCH @text @new; TYPE @sorted; UNLINK @list @hash;
    EXPIRE @set 90; EXPIREAT @set {LATER}; EXPIRETIME @text; PERSIST @text; PEXPIRE @text 90000 NX; PEXPIREAT @list 1;
    PEXPIRETIME @text; PTTL @plain; TTL @new; GET @set;
    BITCOUNT @plain 1 -1; BITFIELD @plain INCRBY u8 #1 200 GET i4 3; BITFIELD_RO @plain GET u9 2; BITOP XOR @text @plain @text @new;
    BITOP NOT @plain @plain; BITPOS @plain 0 1; GETBIT @plain 1; SETBIT @text 40 1; SETBIT @set 1 1; SETBIT @large 9 1;
    BITFIELD @large SET u16 160030 77; BITCOUNT @large; SETRANGE @large 30000 x; GETRANGE @large -3 -1; EXPIRE @large 90;
    PFADD @counter a d; PFADD @plain a; PFCOUNT @counter @single @new; PFMERGE @counter @single @new; DUMP @new; DUMP @plain;
    HDEL @hash a b; HEXISTS @hash a; HGET @hash a; HGETALL @hash; HINCRBY @hash a 2; HINCRBYFLOAT @hash b 0.5; HKEYS @hash;
    HLEN @hash; HMGET @hash a b; HMSET @hash b 2; HRANDFIELD @hash; HSCAN @hash 0; HSET @hash a 2 b 3; HSETNX @hash a 2;
    HSTRLEN @hash a; HVALS @hash;
    LINDEX @list 1; LINSERT @list BEFORE b x; LLEN @list; LMOVE @list @new LEFT RIGHT; LMPOP 2 @new @list LEFT; LPOP @list 2;
    LPOS @list c; LPUSH @list x; LPUSHX @new x; LRANGE @list 1 2; LREM @list 0 a; LSET @list 1 x; LTRIM @list 1 2; RPOP @list;
    RPOPLPUSH @list @list; RPUSH @new x; RPUSHX @list x;
    SADD @set a d; SCARD @set; SDIFF @set @one; SDIFFSTORE @set @set @one; SINTER @set @one; SINTERCARD 2 @set @one;
    SINTERSTORE @new @set @one; SISMEMBER @set a; SMEMBERS @set; SMISMEMBER @set a d; SMOVE @set @one b; SPOP @one;
    SRANDMEMBER @one; SREM @set a d; SSCAN @set 0; SUNION @set @one; SUNIONSTORE @one @set @new;
    ZADD @sorted CH 4 a 5 d; ZCARD @sorted; ZCOUNT @sorted 1 2; ZDIFF 2 @sorted @top; ZDIFFSTORE @top 2 @sorted @top;
    ZINCRBY @sorted 2 a; ZINTER 2 @sorted @top; ZINTERCARD 2 @sorted @top; ZINTERSTORE @top 2 @sorted @top; ZLEXCOUNT @top - +;
    ZMPOP 2 @new @sorted MAX; ZMSCORE @sorted a d; ZPOPMAX @sorted; ZPOPMIN @sorted 2; ZRANDMEMBER @top; ZRANGE @sorted 0 1;
    ZRANGEBYLEX @top - +; ZRANGEBYSCORE @sorted 2 3; ZRANGESTORE @top @sorted 0 1; ZRANK @sorted b; ZREM @sorted a d;
    ZREMRANGEBYLEX @top - +; ZREMRANGEBYRANK @sorted 0 1; ZREMRANGEBYSCORE @sorted 2 3; ZREVRANGE @sorted 0 1;
    ZREVRANGEBYLEX @top + -; ZREVRANGEBYSCORE @sorted 3 2; ZREVRANK @sorted a; ZSCAN @sorted 0; ZSCORE @sorted b;
    ZUNION 2 @sorted @top; ZUNIONSTORE @top 2 @sorted @set
""".split(";")]


def ways(request, keys):
    """The pipelines that end with the request's reply. With one key, the plain ones run on that key alone."""
    def script(prelude, declared):
        return ["EVAL", prelude + "return redis.pcall(unpack(ARGV))", len(declared), *declared, *request]

    def transaction(*requests):
        return [["MULTI"], *requests, ["EXEC"]]

    return {
        "alone": [request],
        "in a transaction": transaction(["EXISTS", keys[0]], request),
        "in a transaction with another key": transaction(["INCR", "@other"], request),
        "in a script": [script("", keys)],
        "in a script in a transaction": transaction(["EXISTS", keys[0]], script("", keys)),
        "undeclared in a script": [script("redis.call('incr', KEYS[1]) ", ["@other"])],
        "in a script that lists keys": [script("redis.call('scan', 0) ", keys)],
        "in a script in parts": [script("redis.call('keys', '') for _ = 1, 20 do redis.call('ping', ('x'):rep(1e6)) end ", keys)],
    }


def outcome(client, name, pipeline, keys):
    before = [["DEL", *keys], *(KEYS[key][0].split() for key in keys)]
    after = [read for key in keys for read in (KEYS[key][1].split(), ["TTL", key])]
    _, (*_, reply), reads = (
        client.pipeline([[str(word).replace("@", "{tag}") for word in request] for request in requests])
        for requests in (before, pipeline, after)
    )
    reply = reply[1][-1] if pipeline[-1] == ["EXEC"] else reply
    if name == "DUMP" and reply[1]:
        # Its version and checksum follow the value.
        reply = reply[0], reply[1][:-10]
    return normal(name, reply), [normal(read[0], it) for read, it in zip(after, reads, strict=True)]


class Ways(unittest.TestCase):
    def test_every_command_has_a_request(self):
        in_scripts = set(re.findall(r"^\| `(\w+).*\| yes \|$", REFERENCE.read_text(), re.M))
        self.assertEqual(in_scripts - LEFT_OUT, {request[0] for request in REQUESTS})

    def test_on_one_hash_tag(self):
        self.compare(**install.SLOTS)

    def test_key_by_key(self):
        self.compare()

    def compare(self, **settings):
        work = self.enterContext(tempfile.TemporaryDirectory())
        network, claim = claim_network()
        self.enterContext(claim)
        self.enterContext(redis_server(os.environ["VALKEY"], f"{network}.1:{REDIS}", work))
        cluster = self.enterContext(Cluster(os.environ["NODE"], work, [1] * 4, **QUORUM, **settings))
        valkey = self.enterContext(Client(f"{network}.1:{REDIS}", 2))
        nodes = [self.enterContext(Client(cluster.address(number, REDIS), 2)) for number in cluster.processes]
        for number, request in enumerate(REQUESTS):
            keys = list(dict.fromkeys(word for word in request if word in KEYS))
            for way, pipeline in ways(request, keys).items():
                with self.subTest(f"{' '.join(request)} {way}"):
                    self.assertEqual(*(outcome(it, request[0], pipeline, keys) for it in (nodes[number % 4], valkey)))
