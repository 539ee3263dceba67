"""Imports from real Redis or Valkey clusters."""

import subprocess

from common import url
from nodes import until
from servers import PORT, TLS_PORT, WithRedis, begin_migration, slot_of


class FromCluster(WithRedis):
    def spread(self, primaries, count):
        for number in range(count):
            slot = slot_of(primaries[0], f"key:{number}")
            primaries[(len(primaries) * (slot + 1) - 1) // 16384]("SET", f"key:{number}", number, "EX", 3600)

    def test_a_cluster_is_read_whole_through_any_member(self):
        servers = self.members(3, 1)
        servers[3]("CLUSTER", "REPLICATE", servers[0]("CLUSTER", "MYID"))
        self.spread(servers[:3], 1200)
        summary = self.copy(f"redis://{servers[3].host}:{PORT}", url(self.nodes))
        self.assertEqual((summary["copied"], summary["skipped"]), (1200, {}))
        self.assert_arrived(1200)

    def test_a_user_who_may_only_read_finds_all_primaries(self):
        servers = self.members(3)
        self.spread(servers, 300)
        self.assertEqual(self.copy(self.user(servers, "+@read") + "/0", url(self.nodes))["copied"], 300)
        self.assert_arrived(300)
        source = self.user(servers, "resetkeys", "~key:1*", "+@read") + "/0"
        self.assertEqual(self.copy(source, "/dev/null", "--match", "key:1*")["copied"], 111)
        self.assertIn("+cluster|nodes", self.copy(source, "/dev/null", exits=4)["error"])

    def test_a_migrating_slot_is_read_from_both_members(self):
        servers = old, new = self.members(1, 1)
        for number in range(100):
            old("SET", f"{{u}}{number}", number)
        old("HSET", "{u}hash", "field", "value")
        begin_migration(old, new, ["{u}hash", *(f"{{u}}{number}" for number in range(60))])
        self.assertEqual(self.copy(self.source, url(self.nodes))["copied"], 101)
        self.assert_arrived(100, b"{u}")
        self.assertEqual(self.copy(self.user(servers, "+@read", "+asking") + "/0", "/dev/null")["copied"], 101)
        summary = self.copy(self.user(servers, "+@read") + "/0", "/dev/null", exits=1)
        self.assertEqual((summary["copied"], summary["skipped"]), (40, {"unreadable": 61}))
        self.assertIn("asking", summary["examples"][0]["detail"])

    def test_slots_that_move_during_the_copy_are_read_again(self):
        first, second, third = servers = self.members(3)
        self.spread(servers, 450)
        for tag in "ad":
            for number in range(20):
                third("SET", f"{{{tag}}}{number}", number)
        # The keys go from a member that is still to be read to one that has been read. One migration ends.
        with self.paused_copy(self.source, second):
            for tag in "ad":
                begin_migration(third, first, third("CLUSTER", "GETKEYSINSLOT", slot_of(third, tag), 100))
            for server in first, third:
                server("CLUSTER", "SETSLOT", slot_of(third, "a"), "NODE", first("CLUSTER", "MYID"))
        self.assert_arrived(450)
        self.assert_arrived(20, b"{a}")
        self.assert_arrived(20, b"{d}")

    def test_slots_without_a_primary_are_reported(self):
        self.server("--cluster-enabled", "yes")
        self.assertIn("16384 of the cluster's slots", self.copy(self.source, "/dev/null", exits=1)["warnings"][0])

    def test_tls_members_are_verified_by_name(self):
        def openssl(name, *options):
            files = ["-out", f"{self.work}/{name}.pem", "-keyout", f"{self.work}/{name}.key"]
            key = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1", "-nodes"]
            subprocess.run(["openssl", "req", "-x509", *key, "-subj", f"/CN={name}", *files, *options], check=True, capture_output=True)

        def options(number):
            openssl(number, "-CA", ca, "-CAkey", f"{self.work}/ca.key", "-addext", "basicConstraints=CA:FALSE",
                    "-addext", f"subjectAltName={names[number]}")
            files = ["--tls-cert-file", f"{self.work}/{number}.pem", "--tls-key-file", f"{self.work}/{number}.key"]
            return ["--tls-port", str(TLS_PORT), "--tls-cluster", "yes", "--tls-ca-cert-file", ca, "--tls-auth-clients", "no", *files]

        # The second member has only the name in the URL, and the third only a name of its own.
        ca, names = f"{self.work}/ca.pem", {1: f"IP:{self.network}.1", 2: f"IP:{self.network}.1", 3: "DNS:third.invalid"}
        openssl("ca")
        servers = self.members(3, options=options, port=TLS_PORT)
        self.spread(servers, 30)
        arguments = [f"rediss://{self.network}.1:{TLS_PORT}", "/dev/null", "--source-cacert", ca]
        self.assertIn(f"TLS with Redis at {servers[2].host}", self.copy(*arguments, exits=3)["error"])
        servers[2]("CONFIG", "SET", "cluster-announce-hostname", "third.invalid")
        until("the name is known", lambda: b"third.invalid" in servers[0]("CLUSTER", "NODES"))
        self.assertEqual(self.copy(*arguments)["copied"], 30)
