"""Large collections between this build and the last release."""

import itertools
import os

from large import KINDS, NODE, RAISED, Check, Collection

RELEASE = os.environ["RELEASE"]


class Releases(Check):
    def test_an_upgrade_and_a_rollback_lose_no_write(self):
        cluster = self.cluster(RELEASE, 5)
        self.fill(cluster, 1500, 200)
        with self.writing(cluster) as await_writes:
            for binary, number in itertools.product((NODE, RELEASE), cluster.processes):
                cluster.replace(number, binary)
                await_writes()
                self.assert_whole(cluster)

    def test_each_opens_the_snapshots_of_the_other(self):
        cluster = self.cluster(RELEASE, 4, snapshots=True)
        self.fill(cluster, 1500, 200)
        for binary in NODE, RELEASE:
            self.write(cluster, 20)
            self.restart(cluster, binary)
            self.assert_whole(cluster)

    def test_each_restores_a_backup_that_the_other_made_during_writes(self):
        source = self.cluster(RELEASE, 4)
        self.fill(source, 1500, 200)
        for binary in NODE, RELEASE:
            destination = self.cluster(binary, 4)
            with self.writing(source, restarts=False):
                earliest = [collection.writes for collection in self.collections]
                self.copy(source, destination)
            with self.client(destination) as client:
                for collection, first in zip(self.collections, earliest, strict=True):
                    found = collection.read(client)
                    moments = (writes for writes in range(first, collection.writes + 1) if collection.contents(writes) == found)
                    collection.writes = next(moments, None)
                    self.assertIsNotNone(collection.writes, f"{collection.key} never had the restored contents")
            self.assert_whole(destination)
            source = destination

    def restart_full(self, before, after):
        cluster = self.cluster(before, 1, snapshots=True, HYPERCACHE_MEMORY_LIMIT="16MiB")
        # Of 20 to 280 KB, and 16 MB in all. Short members gain the most in pages.
        shapes = list(itertools.product((500, 2000, 7000, 500), KINDS)) * 10
        written = [Collection(kind, size, 40, f"key-{number}") for number, (size, kind) in enumerate(shapes)]
        with self.client(cluster) as client:
            for collection in written:
                collection.fill(client)
            # One that was evicted while it was filled has only its last members.
            held = {one: contents for one in written if (contents := one.read(client))}
            held = {one: contents for one, contents in held.items() if client("EXISTS", one.key) == "1"}
        self.assertTrue(30 < len(held) < len(written), f"the node holds {len(held)} of {len(written)}")
        self.restart(cluster, after)
        with self.client(cluster) as client:
            self.assertEqual([one.key for one in held if client("EXISTS", one.key) != "1"], [])
            self.assertEqual([one.key for one, contents in held.items() if one.read(client) != contents], [])

    def test_nothing_of_a_full_node_is_lost_in_an_upgrade_from_its_snapshot(self):
        self.restart_full(RELEASE, NODE)

    def test_nothing_of_a_full_node_is_lost_in_a_rollback_from_its_snapshot(self):
        self.restart_full(NODE, RELEASE)

    def above_the_value_limit(self, snapshots):
        cluster = self.cluster(NODE, 4, snapshots, **RAISED)
        self.fill(cluster, 1300, 4000)
        self.write(cluster, 6)
        return cluster

    def test_collections_above_the_value_limit_survive_a_rollback(self):
        cluster = self.above_the_value_limit(snapshots=False)
        for number in cluster.processes:
            cluster.replace(number, RELEASE)
            self.write(cluster, 4)
        self.assert_whole(cluster)

    def test_the_release_opens_their_snapshots_and_backups(self):
        cluster, restored = self.above_the_value_limit(snapshots=True), self.cluster(RELEASE, 1, **RAISED)
        self.copy(cluster, restored)
        self.assert_whole(restored)
        self.restart(cluster, RELEASE)
        self.assert_whole(cluster)
