"""docs/administration.md, and the zones of docs/kubernetes.md."""

import subprocess

from nodes import REDIS, redis_server
from pages import ROOT
from protocols import Redis
from runbook import NODE, VALUE, Runbook, Site, until


class Copies(Runbook):
    def test_backup_restore_and_import(self):
        with self.full_cluster(keeps=0.9) as site:
            backup = self.work / "cache.backup"
            site.command("copy", site.url(), backup)
            site.command("copy", backup, "/dev/null")
            piped = site.command("copy", "local", "-", env=site.environment(2))
            for source, given in (backup, None), ("-", piped):
                lost = site.present(site.keys)[-20:]
                site.redis(("DEL", *lost))
                site.command("copy", source, site.url(), input=given)
                self.assertEqual(site.present(lost), lost)

            address, keys = site.address(100, REDIS), [f"imported-{it}" for it in range(10)]
            with redis_server("redis-server", address, self.work), Redis(address) as redis:
                redis.pipeline([("SET", key, VALUE) for key in keys])
                site.command("copy", f"redis://{address}", site.url())
            self.assertEqual(site.present(keys), keys)

    def test_moving_to_another_cluster(self):
        with self.full_cluster() as old, Site(self.work, placement="slots", memory_limit="18MiB") as new:
            old.stop_load()
            new.command("copy", old.url(), env=new.environment(1))
            kept = old.present(old.keys)
            self.assertEqual(new.present(kept), kept)
            new.start_load()
            new.go_on()
            new.stop_load()


class Rollouts(Runbook):
    def test_upgrade_and_rollback(self):
        last = subprocess.check_output([ROOT / "tests/support/last-release"], text=True).strip()
        with self.full_cluster(binary=last) as site:
            for binary in NODE, last:
                site.binary = binary
                site.roll()

    def test_an_incompatible_node_is_rolled_back(self):
        with self.full_cluster() as site:
            site.stop(6)
            site.configure(placement="slots")
            site.start(6)
            site.await_log(6, "incompatible peer")
            site.ask(6, "GET", "/health", status=503)
            site.go_on()
            site.stop(6)
            site.configure(placement=None)
            site.bring_up(6)

    def test_two_copies_and_back(self):
        with self.full_cluster() as site:
            for copies in 2, 3:
                site.roll(replication=copies)
                until(f"{copies} copies", lambda it=copies: site.metric(1, "dist_replication") == it)
                site.settle()

    def test_nodes_get_zones(self):
        # Waves spare only nodes that are at most 90 % full.
        with self.full_cluster(zones="", keeps=0.74) as site:
            site.zone_letters = "abc"
            site.roll()
            # It takes many waves, and each gets the whole time limit.
            while not site.has_settled_in_zones(1):
                epoch = site.field(1, "RosterEpoch")
                until("a wave ends", lambda it=epoch: site.field(1, "RosterEpoch") > it or site.has_settled_in_zones(1), pause_s=1)
