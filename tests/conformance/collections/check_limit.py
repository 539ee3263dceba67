"""Collections above the value limit."""

import itertools

from large import KINDS, NODE, RAISED, Check, Collection, Refusal
from nodes import REDIS
from protocols import Redis


class Limit(Check):
    def test_by_default_they_are_refused_with_the_name_of_the_setting(self):
        # With the buffers of a pod of 512Mi, a node derives a limit of 4 MiB on any machine.
        cluster = self.cluster(NODE, 4, HYPERCACHE_MEMORY_LIMIT="256MiB", HYPERCACHE_BUFFER_LIMIT="60MiB")
        self.fill(cluster, 1000, 4000)
        # One node is no owner.
        for kind, number in ((kind, number) for kind in KINDS for number in cluster.processes):
            with self.client(cluster, number) as client, self.assertRaisesRegex(Refusal, "HYPERCACHE_COLLECTION_LIMIT"):
                client(*Collection(kind, 0, 4000).adding(range(1000, 1100)))
        self.assert_whole(cluster)

    def test_they_survive_a_restart_from_snapshots(self):
        cluster = self.cluster(NODE, 3, snapshots=True, **RAISED)
        self.fill(cluster, 1300, 4000)
        self.write(cluster, 6)
        self.restart(cluster, NODE)
        self.write(cluster, 6)
        self.assert_whole(cluster)

    def test_they_survive_a_backup_and_a_restore(self):
        source, destination = self.cluster(NODE, 4, **RAISED), self.cluster(NODE, 4, **RAISED)
        self.fill(source, 1300, 4000)
        self.write(source, 6)
        self.copy(source, destination)
        self.write(destination, 6)
        self.assert_whole(destination)

    def test_a_transaction_on_their_hash_tag_is_all_or_nothing_through_any_node(self):
        cluster = self.cluster(NODE, 4, HYPERCACHE_PLACEMENT="slots", HYPERCACHE_REDIS_CONSISTENCY="QUORUM", **RAISED)
        writes = [["HINCRBY", "{tag}hash", "count", 1], ["INCR", "{tag}count"]]
        script = "redis.call('INCR', KEYS[2]) return redis.pcall('HINCRBY', KEYS[1], 'count', 1)"
        ways = [["MULTI"], *writes, ["EXEC"]], [["EVAL", script, 2, "{tag}hash", "{tag}count"]]
        with self.client(cluster) as client:
            Collection("hash", 1300, 4000, "{tag}hash").fill(client)
            committed = 0
            for number, requests in itertools.product(cluster.processes, ways):
                with Redis(cluster.address(number, REDIS)) as writer:
                    reply = writer.pipeline(requests)[-1]
                # The node that is no owner may refuse, but only all of it.
                committed += b"-ERR" not in reply
                counts = client("HGET", "{tag}hash", "count"), client("GET", "{tag}count")
                self.assertEqual([int(count or 0) for count in counts], [committed] * 2, reply)
        self.assertGreaterEqual(committed, 3 * len(ways))
