"""Answers each key on standard input with its value, read through the cache of redis-py."""

import sys

import redis
from redis.cache import CacheConfig

client = redis.Redis(sys.argv[1], int(sys.argv[2]), protocol=3, cache_config=CacheConfig(), decode_responses=True)
for line in sys.stdin:
    try:
        print(client.get(line.strip()) or "none", flush=True)
    except redis.RedisError:
        print("error", flush=True)
