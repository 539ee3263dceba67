"""The procedures of docs/operations.md for absent nodes, with a second event. tests/simulation/sequences.rs has all pairs."""

import signal
import subprocess

from nodes import PEERS
from pages import ROOT
from runbook import LARGER, Runbook, Site, until

GRACE = "3s"


def await_wait(site, count=1):
    def is_agreed(number):
        return site.metric(number, "dist_members_awaited") == count and not site.field(number, "RosterChanging")

    until("they are awaited", lambda: all(map(is_agreed, site.endpoints)))


class Awaited(Runbook):
    def test_a_newcomer_replaces_an_awaited_node(self):
        with self.full_cluster(dead_grace=GRACE) as site:
            site.crash(6)
            await_wait(site)
            self.assertIn("a rollout ends the wait, and evicts about 50%", site.status())
            site.bring_up(9)

    def test_writes_return_after_a_death_beside_an_awaited_zone(self):
        # Three nodes have room for half of the keys.
        with self.full_cluster(dead_grace=GRACE, keeps=0.38, **LARGER) as site:
            site.crash(3, 6)
            await_wait(site, 2)
            with site.allowing("errors", "misses"):
                site.crash(5)
                site.settle()

    def test_an_awaited_node_wakes(self):
        with self.full_cluster(dead_grace=GRACE, hint_ttl="1s") as site:
            site.withdraw(6)
            site.go_on()
            site.processes[6].send_signal(signal.SIGSTOP)
            await_wait(site)
            site.processes[6].send_signal(signal.SIGCONT)
            until("it knows that it is behind", lambda: site.metric(6, "dist_behind"))
            site.await_ready(6)

    def test_an_awaited_node_returns_with_the_last_release(self):
        last = subprocess.check_output([ROOT / "tests/support/last-release"], text=True).strip()
        with self.full_cluster(dead_grace=GRACE) as site:
            site.crash(6)
            await_wait(site)
            site.binary = last
            site.bring_up(6)
            site.settle()
            site.crash(5)
            await_wait(site)
            site.bring_up(5)


class Restarts(Runbook):
    def test_a_node_is_moved_back_to_its_zone(self):
        with self.full_cluster() as site:
            for zones, misplaced in ("bca", 1), ("abc", 0):
                site.stop(6)
                site.zone_letters = zones
                site.bring_up(6)
                site.settle()
                self.assertEqual(site.metric(1, "dist_members_misplaced"), misplaced)
                self.assertEqual(site.status().count("n6 runs in another zone"), misplaced)

    def test_one_of_three_nodes_is_moved_back_to_its_zone(self) -> None:
        site = Site(self.work)
        site.cores, site.seeds = [1] * 3, 3
        with site:
            for zones, critical in ("bbc", 1), ("abc", 0):
                site.stop(3)
                site.zone_letters = zones
                site.bring_up(3)
                site.settle()
                until("it is healthy", lambda: site.status().startswith("healthy"))
                for number in site.processes:
                    self.assertEqual(site.metric(number, "dist_zone_critical"), critical)
                    self.assertEqual(site.status(number).count("the loss of zone b would stop writes"), critical)

    def test_drained_nodes_stop_slowly_and_one_starts_late(self):
        with self.full_cluster(snapshot_dir=self.work, dead_grace=GRACE, join_timeout="2s") as site:
            with site.allowing("errors"):
                site.withdraw(*site.processes)
                for number in site.processes:
                    site.ask(number, "POST", "/dist/drain", PEERS)
                site.stop(1, 2, 3, 4)
                # The fence ends with the grace period of those that have stopped.
                site.await_log(6, "no longer fenced")
                site.stop(5, 6)
                site.bring_up(1, 2, 3, 4, 5)
            await_wait(site)
            site.bring_up(6)
