"""Random requests on a few keys, mostly valid ones.

A template is a request in which `<name>` is a choice from WORDS, `a|b` a choice, `[...]` optional and `{...}` repeated.
`<keys>` is a count and that many keys. Keys mostly keep to one type, but any key can turn up in any command.
"""

import re

HUGE = "9223372036854775807"
KEYS = {"hash": ["h1", "h2"], "list": ["l1", "l2", "l3"], "set": ["s1", "s2", "s3"], "zset": ["z1", "z2", "z3"], "string": ["t"]}
ALL_KEYS = [key for keys in KEYS.values() for key in keys]
# Ranges by name are defined only if all scores are equal, so no other command touches this key.
LEX_KEY = "lex"

# Long names make the lengths of a collection wider.
NAMES = [*"abcdefgh", "", "1", "-7", "007", "ab", "member:1", "other::1", "\0\r\n\xff", "n" * 300]
MANY = [f"m{number}" for number in range(150)]
SCORES = ["0", "1", "1", "2", "-1", "1.5", "-2.25", "128", "-129", "1700000000000", "inf", "-inf", "+inf", "1e3", ".5"]
WORDS = {
    "name": NAMES * 10 + MANY[:40],
    "value": [*NAMES, "5", "-3", HUGE, "v" * 70_000],
    "counter": ["1", "-1", "10", HUGE, f"-{HUGE}"],
    # Valkey adds these as long doubles, which is exact for binary fractions.
    "decimal": ["1", "-0.5", "2.25", "1e2", "inf", "x", f"0.25{'0' * 40}"],
    # None of these lets a key expire during the run.
    "life": ["100000000000", "100000000000", "0", "x", HUGE],
    "index": [*map(str, range(-6, 7)), "100", "-100", HUGE, f"-{HUGE}", "-9223372036854775808"],
    # In LSET, Valkey cuts a larger index to 32 bits.
    "near": [*map(str, range(-6, 7)), "1000"],
    "count": ["0", "1", "1", "2", "3", "20", "1000", "-1"],
    "draws": ["0", "1", "2", "5", "1000", "-1", "-4", "-30"],
    "score": SCORES,
    "odd": ["0.1", "1e-5", "1.25e-7", "123456.789e3", "1e17", "1e19", "12345678901234567890", "1e300", "5e-324", "1e400", "nan"],
    "bound": [*SCORES, *(f"({score}" for score in SCORES), "-inf", "+inf", "(", "1e400"],
    "lex": ["-", "+", "-", "+", "a", *(mark + name for mark in "[(" for name in NAMES[:10])],
    "weight": ["1", "2", "0", "-1", "0.5", "inf"],
    "pattern": ["*", "a*", "?", "m1*", "[a-c]", "*:1"],
    "end": ["LEFT", "RIGHT", "left"],
}
# What makes a collection large. A few are longer than a page.
BALLAST = [f"{'abcdefgh'[number % 8]}{number:04}".ljust(5000 if number % 400 == 399 else 50, ".") for number in range(1200)]
# These also reach the middle of such a collection.
DEEP = [str(index) for index in (63, 64, 65, 127, 128, 200, 333, -64, -65, -200, -333)]
LARGE_WORDS = WORDS | {
    "name": WORDS["name"] + BALLAST[::3],
    "index": WORDS["index"] + DEEP,
    "near": WORDS["near"] + DEEP,
    "count": [*WORDS["count"], "70", "150"],
    "lex": [*WORDS["lex"], *(mark + name for mark in "[(" for name in BALLAST[100:110])],
}
NONSENSE = ["x", "", "1.5", "-1", "01", "LIMIT", "COUNT", "WITHSCORES", "NX", "REV", "NOSCORES", "NOVALUES"]

LIMIT = "[LIMIT <index> <index>]"
WEIGHTED = "[WEIGHTS <weight> <weight>] [AGGREGATE SUM|MIN|MAX]"
TEMPLATES = {
    "hash": """
        HSET <key> {<name> <value>}; HSET <key> {<name> <name>}; HMSET <key> {<name> <name>}; HSETNX <key> <name> <value>
        HGET <key> <name>; HMGET <key> {<name>}; HDEL <key> {<name>}; HEXISTS <key> <name>; HSTRLEN <key> <name>
        HGETALL|HKEYS|HVALS|HLEN <key>; HINCRBY <key> <name> <counter>; HINCRBYFLOAT <key> decimal <decimal>
        HRANDFIELD <key> [<draws>]; HRANDFIELD <key> <draws> WITHVALUES; HSCAN <key> 0 [MATCH <pattern>] [COUNT <count>] [NOVALUES]""",
    "list": """
        LPUSH|RPUSH <key> {<name>}; LPUSH|RPUSH <key> {<value>}; LPUSHX|RPUSHX <key> {<name>}; LPOP|RPOP <key> [<count>]
        LLEN <key>; LINDEX <key> <index>; LRANGE|LRANGE|LTRIM <key> <index> <index>; LSET <key> <near> <value>
        LINSERT <key> BEFORE|AFTER <name> <name>; LREM <key> <index> <name>
        LPOS <key> <name> [RANK <index>] [COUNT <count>] [MAXLEN <count>]
        LMOVE <key> <key> <end> <end>; RPOPLPUSH <key> <key>; LMPOP <keys> <end> [COUNT <count>]""",
    "set": """
        SADD <key> {<name>}; SADD <key> {<name>}; SREM <key> {<name>}; SCARD|SMEMBERS <key>; SISMEMBER <key> <name>
        SMISMEMBER <key> {<name>}; SPOP <key> [<count>]; SRANDMEMBER <key> [<draws>]; SSCAN <key> 0 COUNT 1000 [MATCH <pattern>]
        SMOVE <key> <key> <name>; SUNION|SINTER|SDIFF {<key>}; SUNIONSTORE|SINTERSTORE|SDIFFSTORE <key> {<key>}
        SINTERCARD <keys> [LIMIT <count>]""",
    "zset": f"""
        ZADD <key> {{<score> <name>}}; ZADD <key> [NX|XX] [GT|LT] [CH] {{<score> <name>}}; ZADD <key> {{<score> <name>}}
        ZADD <key> [NX|XX] [GT|LT] INCR <score> <name>; ZINCRBY <key> <score> <name>; ZREM <key> {{<name>}}; ZCARD <key>
        ZSCORE <key> <name>; ZMSCORE <key> {{<name>}}; ZRANK|ZREVRANK <key> <name> [WITHSCORE]; ZPOPMIN|ZPOPMAX <key> [<count>]
        ZCOUNT|ZCOUNT|ZREMRANGEBYSCORE <key> <bound> <bound>; ZREMRANGEBYRANK <key> <index> <index>
        ZRANGE <key> <index> <index> [REV] [WITHSCORES]; ZREVRANGE <key> <index> <index> [WITHSCORES]
        ZRANGE <key> <bound> <bound> BYSCORE [REV] {LIMIT} [WITHSCORES]
        ZRANGEBYSCORE|ZREVRANGEBYSCORE <key> <bound> <bound> [WITHSCORES] {LIMIT}
        ZRANGESTORE <key> <key> <index> <index> [REV]; ZRANGESTORE <key> <key> <bound> <bound> BYSCORE [REV] {LIMIT}
        ZRANDMEMBER <key> [<draws>]; ZRANDMEMBER <key> <draws> WITHSCORES; ZSCAN <key> 0 [MATCH <pattern>] [NOSCORES]
        ZMPOP <keys> MIN|MAX [COUNT <count>]; ZUNION|ZINTER <keys> {WEIGHTED} [WITHSCORES]; ZDIFF <keys> [WITHSCORES]
        ZUNIONSTORE|ZINTERSTORE <key> <keys> {WEIGHTED}; ZDIFFSTORE <key> <keys>; ZINTERCARD <keys> [LIMIT <count>]
        ZADD {LEX_KEY} {{0 <name>}}; ZLEXCOUNT|ZLEXCOUNT|ZREMRANGEBYLEX {LEX_KEY} <lex> <lex>
        ZRANGEBYLEX|ZREVRANGEBYLEX {LEX_KEY} <lex> <lex> {LIMIT}; ZRANGE {LEX_KEY} <lex> <lex> BYLEX [REV] {LIMIT}
        ZADD printed <odd> a; ZRANGE printed 0 -1 WITHSCORES""",
    "string": f"""
        SET <key> 5 [NX|XX] [GET] [KEEPTTL]; GET|GETDEL|STRLEN|INCR|GETEX <any>; MGET {{<any>}}; APPEND|GETSET|SETNX <key> 1
        GETRANGE <any> 0 1; SETRANGE <key> 1 2; GETEX <any> PERSIST; DEL <any>; EXISTS {{<any>}}; TYPE|TTL|PERSIST <any>
        EXPIRE <any> 100000 [NX]; RENAME|RENAMENX <any> <any>; COPY <any> <any> [REPLACE]
        SET <key> 5 EX|PX <life> [NX|XX|EX|KEEPTTL] [GET|NX|0]; SETEX|PSETEX <key> <life> 5; GETEX <any> EX|PX <life> [PERSIST|EX] [0]
        EXPIRE|PEXPIRE <any> 100000000000|x|{HUGE} NX|XX|why [NX|XX]; EXPIRE <any> 100000 GT NX|LT""",
}
TEMPLATES = {kind: [one.strip() for one in re.split("[;\n]", text) if one.strip()] for kind, text in TEMPLATES.items()}


def key(chance, kind):
    if kind == "zset" and chance.random() < 0.1:
        kind = "set"
    return chance.choice(KEYS[kind] if chance.random() < 0.93 else ALL_KEYS)


def expand(chance, kind, word, words):
    match word:
        case "<key>":
            return [key(chance, kind)]
        case "<any>":
            return [chance.choice(ALL_KEYS)]
        case "<keys>":
            count = chance.choice([1, 2, 2, 2, 3])
            return [str(count), *(key(chance, kind) for _ in range(count))]
    return [chance.choice(words[word[1:-1]] if word.startswith("<") else word.split("|"))]


def request(chance, words):
    """The arguments of a request. One in twelve about a collection is spoilt."""
    kind = chance.choices(list(TEMPLATES), [4, 4, 4, 8, 2])[0]
    text = re.sub(r"\[(.*?)\]", lambda found: found[1] * (chance.random() < 0.4), chance.choice(TEMPLATES[kind]))
    text = re.sub(r"\{(.*?)\}", lambda found: f"{found[1]} " * chance.choice([1, 1, 1, 2, 3, 5, 40]), text)
    arguments = [argument for word in text.split() for argument in expand(chance, kind, word, words)]
    # Without its COUNT, Valkey may scan a set in several pages.
    if kind != "string" and arguments[0] != "SSCAN" and LEX_KEY not in arguments[:2] and chance.random() < 1 / 12:
        place = chance.randrange(2, len(arguments) + 1)
        arguments[place : place + chance.randrange(2)] = [chance.choice(NONSENSE)] * chance.randrange(2)
    return arguments


def growth(chance, kind, key):
    """Requests that take a collection beyond 16 KiB, where a node begins to hold it in pages."""
    names = chance.sample(BALLAST, chance.choice([400, 400, 400, 1200]))
    requests = []
    while names:
        count = chance.choice([1, 30, 100, 400])
        some, names = names[:count], names[count:]
        if kind == "hash":
            requests.append(["HSET", key, *(word for name in some for word in (name, chance.choice(["5", "x"])))])
        elif kind == "zset":
            scores = ["0"] if key == LEX_KEY else SCORES
            requests.append(["ZADD", key, *(word for name in some for word in (chance.choice(scores), name))])
        else:
            requests.append(["SADD" if kind == "set" else chance.choice(["LPUSH", "RPUSH"]), key, *some])
    return requests


def shrinkage(chance, kind, key, members):
    """Requests that leave a few short members: less than 8 KiB, where a node holds them in one piece again."""
    doomed = [name for name in dict.fromkeys(members) if len(name) > 50 or chance.random() > 20 / len(members)]
    chance.shuffle(doomed)
    if kind == "list":
        start = chance.randrange(len(members))
        longest = [name for name in doomed if len(name) > 50]
        pops = [[chance.choice(["LPOP", "RPOP"]), key, str(len(members) // 5)] for _ in range(3)]
        return [*pops, ["LTRIM", key, str(start // 3), str(start // 3 + 20)], *(["LREM", key, "0", name] for name in longest)]
    remove = {"hash": "HDEL", "set": "SREM", "zset": "ZREM"}[kind]
    return [[remove, key, *doomed[start : start + 90]] for start in range(0, len(doomed), 90)]
