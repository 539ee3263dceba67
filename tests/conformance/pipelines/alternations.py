"""Pipelines on many keys, in which two sorts of requests take turns. No pair may cost a round trip for each request."""

import itertools

from kinds import Kind, in_turn
from redis_pipelines import RESP

COUNT = "\"return redis.call('INCR', KEYS[1])\""
RELEASE = "\"if redis.call('GET', KEYS[1]) ~= '' then return redis.call('DEL', KEYS[1]) end\""
COPY = "\"return redis.call('INCRBY', KEYS[2], redis.call('INCR', KEYS[1]))\""

# Each @ is a key.
SORTS = {
    "read": "GET @",
    "reads": "MGET @ @",
    "write": "SET @ <i>",
    "writes": "MSET @ <i> @ <i>",
    "change": "INCR @",
    "lock": "SET @ <i> NX EX <ttl>",
    "deletion": "DEL @",
    "deletions": "DEL @ @",
    "script": f"EVAL {COUNT} 1 @",
    "release": f"EVAL {RELEASE} 1 @",
    "wide script": f"EVAL {COPY} 2 @ @",
    "transaction": "MULTI; INCR @; INCR @; EXEC",
    "reading transaction": "MULTI; GET @; GET @; EXEC",
}
KEYS = {"fresh keys": "<key>:<i>:{}", "five keys": "<key>:<n>"}


def with_keys(template: str, pattern: str) -> str:
    first, *parts = template.split("@")
    return first + "".join(pattern.format(number) + part for number, part in enumerate(parts))


KINDS = [
    Kind(RESP, f"alternation on {keys}: {one}, {other}", "EXISTS <key>", in_turn(with_keys(f"{SORTS[one]} | {SORTS[other]}", pattern)), has_many_keys=True)
    for keys, pattern in KEYS.items()
    for one, other in itertools.combinations_with_replacement(SORTS, 2)
]
