"""Kinds of pipelines, and how a seed makes one of each kind.

A request is a line of text, which its protocol encodes. In its template, these words are replaced:

    <n>     a number from 1 to 5
    <i>     the request's place in the pipeline, and <i-9> nine less
    <ttl>   seconds, in whole thousands and different each time, so that the time a test takes decides no comparison
    <key>   the key, and <cas> its version before the pipeline; both only when the request is sent
"""

import random
import re
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import BinaryIO

REQUESTS = 50

# Makes the template of a request, given its place.
Source = Callable[[random.Random, int], str]


@dataclass(frozen=True)
class Protocol:
    name: str
    port: int
    # Sends requests at once and returns their replies, in which each version is written as cas=NUMBER.
    exchange: Callable[[BinaryIO, list[str]], list[str]]
    # Requests that show all that a key holds.
    inspection: list[str]


@dataclass(frozen=True)
class Kind:
    protocol: Protocol
    title: str
    # The request that makes the first value.
    setup: str
    source: Source
    # Why its round trips have no limit.
    cannot_share: str = ""
    # Whether its keys only begin with <key>, and so have any owners.
    has_many_keys: bool = False

    @property
    def name(self) -> str:
        return f"{self.protocol.name} {self.title}"

    def generate(self, dice: random.Random) -> list[str]:
        ttls = iter(dice.sample(range(100_000, 2_500_000, 1000), 10 * REQUESTS))
        requests = []
        for place in range(REQUESTS):
            request = self.source(dice, place).replace("<i>", str(place)).replace("<i-9>", str(place - 9))
            request = re.sub("<n>", lambda _: str(dice.randint(1, 5)), request)
            requests.append(re.sub("<ttl>", lambda _: str(next(ttls)), request))
        return requests


def split(templates: str) -> list[str]:
    return [it.strip() for it in re.split(r"[|\n]", templates.strip())]


def one_of(templates: str) -> Source:
    return lambda dice, _: dice.choice(split(templates))


def in_turn(templates: str) -> Source:
    cycle = split(templates)
    return lambda _, place: cycle[place % len(cycle)]


def mixed(*sources: Source) -> Source:
    return lambda dice, place: dice.choice(sources)(dice, place)


def mixes(protocol: Protocol, value: str, setup: str, changes: Source, others: dict[str, Source]) -> Iterator[Kind]:
    """Changes alone, with each other sort of request, and with all of them. So a failure names the sort that does not share."""
    yield Kind(protocol, f"{value}: changes", setup, changes)
    for name, other in others.items():
        yield Kind(protocol, f"{value}: changes and {name}", setup, mixed(changes, other))
    yield Kind(protocol, f"{value}: everything", setup, mixed(changes, *others.values()))
