"""redis-py's cluster client on the nodes of ./perf/cluster or compose.yaml. It needs `pip install redis`.

    python3 examples/cluster_client.py [redis://SEED:PORT]
"""

import sys

from redis.cluster import RedisCluster


def main(seed: str = "redis://127.0.0.1:17100") -> None:
    # With these timeouts and steps the client leaves a frozen node within ten seconds.
    cache = RedisCluster.from_url(
        seed, socket_timeout=2, socket_connect_timeout=2, reinitialize_steps=1, decode_responses=True
    )

    # Each request goes straight to the core that has its key.
    keys = [f"page:{number}" for number in range(100)]
    for key in keys:
        cache.set(key, "<p>", ex=600)
    hits = sum(cache.get(key) == "<p>" for key in keys)
    print(f"{hits} hits on {len(cache.get_primaries())} shards")

    # A cluster client sends a transaction only if its keys share a {hash tag}.
    cache.mset({"{sku:7}:stock": 10, "{sku:7}:sold": 0})
    with cache.pipeline(transaction=True) as sale:
        sale.decrby("{sku:7}:stock", 3)
        sale.incrby("{sku:7}:sold", 3)
        stock, sold = sale.execute()
    print(f"{stock} in stock, {sold} sold")


if __name__ == "__main__":
    main(*sys.argv[1:])
