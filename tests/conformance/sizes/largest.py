"""The largest request of each command on data, made from the table of commands."""

import functools
import re
from collections import namedtuple
from pathlib import Path

TABLE = Path(__file__).resolve().parents[3] / "src/protocols/redis/table.rs"
# What the keys of each group hold.
KINDS = {"Strings": "string", "Bitmaps": "string", "HyperLogLogs": "none", "Keys": "hash",
         "Hashes": "hash", "Lists": "list", "Sets": "set", "SortedSets": "zset"}
# How a kind is filled and counted, and the bytes that a member takes. Short members cost the most for their size.
Kind = namedtuple("Kind", "adds words counts bytes")
COLLECTIONS = {
    "hash": Kind("hset", "field value", "hlen", 11),
    "list": Kind("rpush", "element", "llen", 9),
    "set": Kind("sadd", "member", "scard", 9),
    "zset": Kind("zadd", "score member", "zcard", 11),
}
ARGUMENTS_MAX = 1 << 24
NAMES = {"field", "member", "element", "key", "pivot"}
WORDS = {"start": "0", "end": "-1", "min": "-inf", "max": "+inf", "count": "99999999", "cursor": "0", "type": "u8",
         "seconds": "900", "milliseconds": "900000"}

Command = namedtuple("Command", "name syntax kind run")
# Encoded arguments, and their number.
Part = namedtuple("Part", "count data")


def commands():
    rows = re.findall(r'row\((\w+), "(\w+) ([^"]+)", (\w+)\(', TABLE.read_text())
    found = [Command(name, syntax, "string" if name == "delifeq" else KINDS[group], run) for group, name, syntax, run in rows
             if group in KINDS and run != "Handler" and not syntax.startswith("subcommand")]
    assert len(found) > 100, "the table has another form"
    return found


def part(*words):
    return Part(len(words), "".join(f"${len(word)}\r\n{word}\r\n" for word in words).encode())


def member(words):
    """The template of some repeated words, with one name of eight digits."""
    return b"".join(b"$8\r\n%08d\r\n" if word in NAMES else part(word if word.isupper() else WORDS.get(word, "1")).data
                    for word in words.split())


@functools.lru_cache(400)
def members(words, numbers):
    template = member(words)
    data = b"".join(map(template.__mod__, numbers)) if b"%" in template else template * len(numbers)
    return Part(len(numbers) * len(words.split()), data)


def repeated(command):
    """The words that a request may repeat until it is full. Commands across keys grow by their sources instead."""
    found = re.search(r"\[([^]|]+)[^]]* \.\.\.]", command.syntax)
    return found and command.run != "Across" and found[1]


def request(command, key, destination, limits):
    """The parts of the request."""
    syntax = command.syntax.replace("[COUNT number]", "COUNT count").replace("[WITHSCORES]", "WITHSCORES").replace("[GET]", "GET")
    syntax = re.sub(r"\[(count.*)]", r"\1", syntax).replace("[WITHVALUES]", "WITHVALUES")
    while "[" in syntax:
        syntax = re.sub(r"\[[^][]*]", "", syntax)
    words = WORDS | {"key": key, "source": key, "destination": destination, "new-key": destination}
    if "lex" in command.name:
        words |= {"min": "-", "max": "+"}
    if not (rest := repeated(command)) and command.kind == "string":
        words["value"] = "v" * (limits["VALUE"] - 1)
    given = [word.split("|")[0] if word.isupper() else words.get(word, "1") for word in syntax.split()]
    parts = [part(command.name, *given)]
    if rest:
        one = members(rest, range(1))
        count = min(limits["BODY"] // len(one.data), ARGUMENTS_MAX // one.count - 9)
        if command.run != "OnEachKey" and command.kind in COLLECTIONS:
            count = min(count, limits["COLLECTION"] * 99 // 100 // COLLECTIONS[command.kind].bytes)
        parts.append(members(rest, range(count)))
    return parts
