"""Collections above the value limit."""

from large import KINDS, NODE, RAISED, Check, Collection, Refusal


class Limit(Check):
    def test_by_default_they_are_refused_with_the_name_of_the_setting(self):
        cluster = self.cluster(NODE, 4, HYPERCACHE_MEMORY_LIMIT="256MiB")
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
