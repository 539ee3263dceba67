"""docs/operations.md."""

import subprocess

from nodes import API, GUARD_S, PEERS, listens
from runbook import KEYS, LARGER, NODE, VALUE, Runbook, until


class LostNodes(Runbook):
    def test_replica_loss(self):
        with self.full_cluster(hint_bytes="4KiB") as site:
            site.crash(6)
            until("n6 is dead", lambda: site.field(1, "MembersDead") == site.field(2, "MembersDead") == 1)
            self.assertIn("n6 is dead", site.status())
            self.assertIn("dead", site.ask(2, "GET", "/cluster/members"))
            self.assertEqual(site.ask(1, "GET", "/health"), "ok")
            until("hints overflow", lambda: site.field(1, "HintedDropped") + site.field(1, "HintedGlobalDropped"))
            with site.allowing("errors"):
                site.crash(5)
                until("writes fail", lambda: site.field(1, "WriteQuorumFailures"))
                site.bring_up(5, 6)

    def test_a_zone_returns_in_time(self):
        with self.full_cluster() as site:
            site.crash(3, 6)
            until("the zone is dead", lambda: site.field(1, "MembersDead") == 2)
            site.go_on()
            site.bring_up(3, 6)

    def test_other_zones_get_the_nodes_of_a_lost_one(self):
        # The old nodes gain partitions too, for which full ones have no room.
        with self.full_cluster(dead_grace="10s", keeps=0.75) as site:
            site.crash(3, 6)
            until("the zone is dead", lambda: site.field(1, "MembersDead") == 2)
            site.bring_up(7, 8)

    def lose_majority(self, site):
        """One zone stays whole, so each key has an owner left."""
        site.crash(3, 5, 6)
        until("the majority is lost", lambda: site.ask(1, "GET", "/health") == "majority lost")

    def test_a_majority_returns_under_its_ids(self):
        with self.full_cluster() as site, site.allowing("errors", "old values"):
            self.lose_majority(site)
            site.bring_up(3, 5, 6)
            site.settle()

    def test_a_majority_is_replaced(self):
        # For a while three nodes own everything, and have room for half of it.
        with self.full_cluster(keeps=0.38, **LARGER) as site, site.allowing("errors", "old values", "misses"):
            self.lose_majority(site)
            site.ask(1, "POST", "/cluster/recover?lost=n3", status=409)
            lost = site.report(1, "cluster/rebalance")["unreachableOwners"]
            site.ask(1, "POST", f"/cluster/recover?lost={','.join(lost)}")
            site.seeds = 2
            site.bring_up(8, 9, 12)
            site.settle()
            self.assertEqual({site.ask(it, "GET", "/health") for it in site.processes}, {"ok"})


class Changes(Runbook):
    def test_rebalance_under_load(self):
        with self.full_cluster(transfer_rate="4MiB") as site:
            site.bring_up(7, 8, 9)
            site.settle()
            self.assertTrue(any(site.field(it, "RebalanceThrottle") for it in site.processes))

    def test_a_drain_and_a_stuck_bootstrap(self):
        with self.full_cluster(peer_token="right") as site:
            site.withdraw(6)
            site.ask(6, "POST", "/dist/drain", PEERS)
            self.assertEqual(site.ask(6, "GET", "/health", status=503), "draining")
            site.await_log(6, "drained: all data is replicated on other nodes")
            site.stop(6)

            site.configure(peer_token="wrong")
            site.start(6)
            site.await_log(6, "a peer refuses our token")
            self.assertEqual(site.ask(6, "GET", "/health", status=503), "bootstrapping")
            site.stop(6)
            site.configure(peer_token="right")
            site.bring_up(6)

    def test_all_nodes_stop(self):
        with self.full_cluster(snapshot_dir=self.work) as site:
            site.command("--check-config", env=site.environment(1))
            everyone = list(site.processes)
            with site.allowing("errors"):
                site.stop(*everyone)
                site.bring_up(*everyone)

    def test_two_processes_under_one_id(self):
        with self.full_cluster() as site:
            site.cores.append(1)
            clone = site.environment(7) | {"HYPERCACHE_NODE_ID": "n1"}
            ended = subprocess.run([NODE], env=clone, capture_output=True, text=True, timeout=GUARD_S)
            self.assertIn("another process has this id and answers at", ended.stderr)
            self.assertTrue(listens(site.address(1, API)))
            site.bring_up(7)


class Contents(Runbook):
    def test_slow_requests_evict_and_clear(self):
        with self.full_cluster(slow_request="1ms", keeps=0) as site:
            site.await_log(1, "slow request")
            self.assertIn(b"fill-", site.command("top", "--url", site.page()))
            self.assertIn(b"<svg", site.command("profile", "--url", site.page(), "--seconds", "1", "--timeout", f"{GUARD_S}s"))
            self.assertIn("fill", site.ask(1, "GET", "/debug/usage"))
            with site.allowing("misses"):
                items = site.metric(1, "evicted_items_total")
                site.ask(1, "POST", "/evict", status=202)
                until("items are evicted", lambda: site.metric(1, "evicted_items_total") > items)
                site.ask(2, "POST", "/clear")
                until("all keys are gone", lambda: not site.present(KEYS))

    def test_a_hash_tag_fills_a_core(self):
        with self.full_cluster(cores=2, placement="slots", keeps=0) as site, site.allowing("misses"):
            tagged = [f"{{shop}}:cart:{it}" for it in range(100)]
            # A full cache keeps only the new keys that are read.
            site.redis(*(it for key in tagged for it in (("SET", key, VALUE), *[("STRLEN", key)] * 3)))
            until("status reports it", lambda: site.write(tagged) or "one hash tag fills a core" in site.status())
            self.assertIn(b"{shop}", site.command("top", "--url", site.page()))
            site.ask(1, "POST", "/clear")
            site.write([f"{{shop:cart:{it}}}" for it in range(100)])
            until("status is content", lambda: "one hash tag fills a core" not in site.status())

    def test_new_limits_on_every_node(self):
        # Of 17 MiB, two go to the tenant, and one is taken away.
        with self.full_cluster(memory_limit="17MiB", value_limit="100KiB", keeps=0.78) as site:
            too_large = ("SET", "large", 2 * VALUE)
            self.assertEqual(site.redis(too_large)[0][:1], b"-")
            site.await_log(site.endpoints[0], "HYPERCACHE_VALUE_LIMIT")
            site.roll(value_limit="200KiB", namespace_quota="2=2MiB", memory_limit="16MiB", transfer_rate="32MiB")
            self.assertEqual(site.redis(too_large), [b"+OK\r\n"])
            # If the tenant reached its quota within two ticks, each owner would evict other keys for it.
            for at in range(0, 100, 10):
                site.write(KEYS[at : at + 10], database=2)
                site.go_on(1)
            site.write(KEYS[100:], database=2)
