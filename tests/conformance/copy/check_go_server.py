"""Copies from and to a model of the Go server, as docs/moving-from-go.md says."""

import socket
from pathlib import Path

from common import NODE, Check, path, url
from go_server import BODY_BYTES_MAX, EXPIRED, SHARDS, GoCluster, Item, Clients, owners, shard_of
from nodes import Cluster, until

# Keys, and what Go's url.PathEscape makes of them.
ESCAPED = {
    "page:/products/1": "page:%2Fproducts%2F1",
    "q:red shoes": "q:red%20shoes",
    "ids:1,2;3?": "ids:1%2C2%3B3%3F",
    "city:Zürich": "city:Z%C3%BCrich",
    "a/b": "a%2Fb",
    "a%2Fb": "a%252Fb",
    "u-_.~$&+:=@1": "u-_.~$&+:=@1",
    "keys": "keys",
}
TTLS_MS = {f"key-{number}": (0, 300_000, 86_400_000)[number % 3] for number in range(600)}
KEYS = [f"key-{number:03}" for number in range(100)]
HOUR_MS = 3_600_000


class GoServer(Check):
    def setUp(self):
        super().setUp()
        self.old = self.enterContext(GoCluster())
        cluster = self.cluster(1)
        self.url, self.new = url(cluster), self.client(cluster)

    def copy_old(self, *options, exits=0):
        return self.copy(self.old.management_url, self.url, *options, exits=exits)

    def move(self, names, *options):
        """Each key is its own value. Returns the keys that arrive, and the summary."""
        self.old.items = {name: Item(key.encode()) for key, name in names.items()}
        summary = self.copy_old(*options)
        return [key for key in names if self.new.get(key.encode()) == key.encode()], summary

    def go_back(self, *options):
        """The name under which each key arrives."""
        for key in ESCAPED:
            self.new.ask("PUT", path(key.encode()) + "?ttl=1h", key.encode())
        self.assertEqual(self.copy(self.url, self.old.url, *options)["copied"], len(ESCAPED))
        self.assertTrue(all(3_000_000 < item.ttl_ms < 3_700_000 for item in self.old.items.values()))
        return {item.value.decode(): name for name, item in self.old.items.items()}

    def fill_old(self, names=KEYS, expired=()):
        self.old.items = dict.fromkeys(names, Item(b"v")) | dict.fromkeys(expired, EXPIRED)

    def hold(self, name, *replicas):
        """Gives each owner of the key its own replica."""
        self.old.items[name] = None
        self.old.replicas |= {(name, node): replica for node, replica in zip(owners(name), replicas, strict=True)}

    def assert_old_is_whole(self):
        self.assertEqual((self.old.reads, [key for key in KEYS if key not in self.old.items]), ([], []))

    def fill_new(self, keys=KEYS, ttl="0", value=b"v"):
        for key in keys:
            self.assertEqual(self.new.ask("PUT", f"{path(key.encode())}?ttl={ttl}", value).status, 200)

    def test_an_expired_key_is_skipped_and_the_source_stays_whole(self):
        self.fill_old(expired=["a", "key-050a", "z"])
        summary = self.copy_old()
        self.assertEqual((summary["copied"], summary["skipped"], summary["warnings"]), (len(KEYS), {"expired": 3}, []))
        self.assertEqual((self.new.get(b"key-099"), self.new.get(b"z")), (b"v", None))
        self.assert_old_is_whole()

    def test_a_backup_leaves_the_source_whole(self):
        self.fill_old(expired=["a"])
        backup = Path(self.work, "cache.backup")
        self.copy(self.old.management_url, backup)
        self.assertEqual(self.copy(backup, self.url)["copied"], len(KEYS))
        self.assert_old_is_whole()

    def test_the_client_port_is_refused_as_a_source(self):
        self.fill_old(expired=["a"])
        self.assertIn("management listener", self.copy(self.old.url, self.url, exits=3)["error"])
        self.assert_old_is_whole()

    def test_get_reads_no_key(self):
        self.fill_old(expired=["a"])
        self.assertIn("nothing was read", self.hypercache("get", "a", "--json", "--url", self.old.url, exits=3))
        self.assert_old_is_whole()

    def test_a_member_whose_peer_port_is_out_of_reach_stops_the_copy_before_it_begins(self):
        self.fill_old(expired=["a"])
        closed = self.enterContext(socket.socket())
        closed.bind(("127.0.0.1", 0))
        for address in f"127.0.0.1:{closed.getsockname()[1]}", self.old.listen(Clients):
            self.old.addresses[-1] = address
            error = self.copy_old(exits=3)["error"]
            self.assertRegex(error, f"{address}.*nothing was read")
        self.assertIsNone(self.new.get(b"key-000"))
        self.assert_old_is_whole()

    def test_a_peer_address_without_a_host_is_on_that_of_the_management_listener(self):
        self.fill_old()
        self.old.addresses = [address.removeprefix("127.0.0.1") for address in self.old.addresses]
        self.assertEqual(self.copy_old()["copied"], len(KEYS))

    def test_the_token_of_the_source_opens_its_peer_ports(self):
        self.fill_old()
        self.old.token = "sesame"
        self.copy_old(exits=4)
        self.assertEqual(self.copy_old("--source-token", "sesame")["copied"], len(KEYS))

    def test_ttls_are_kept(self):
        self.old.items = {key: Item(b"\xff", ttl_ms) for key, ttl_ms in TTLS_MS.items()}
        self.assertEqual(self.copy_old()["copied"], len(TTLS_MS))
        for key, ttl_ms in TTLS_MS.items():
            self.assertEqual(self.new.get(key.encode()), b"\xff", key)
            self.assertTrue(ttl_ms / 2 <= (self.new.ttl_ms(key.encode()) or 0) <= 1.1 * ttl_ms, key)

    def test_a_ttl_counts_from_the_latest_use_on_any_node(self):
        unused = Item(b"v", HOUR_MS, used_ms=-2 * HOUR_MS, written_ms=-2 * HOUR_MS)
        self.hold("session", unused, unused._replace(used_ms=-HOUR_MS // 2), unused)
        self.copy_old()
        self.assertAlmostEqual(self.new.ttl_ms(b"session"), HOUR_MS / 2, delta=HOUR_MS / 10)

    def test_the_latest_write_wins_over_replicas_that_have_missed_it(self):
        missed = Item(b"old", written_ms=-HOUR_MS)
        self.hold("written", missed, Item(b"new"), None)
        self.hold("expired", missed, missed, EXPIRED)
        self.assertEqual(self.copy_old()["skipped"], {"expired": 1})
        self.assertEqual(self.new.get(b"written"), b"new")

    def test_a_replica_that_an_owner_has_fetched_does_not_give_its_ttl(self):
        for ttl_ms in HOUR_MS, 3 * HOUR_MS:
            original = Item(b"v", ttl_ms, written_ms=-1000)
            self.hold(f"{ttl_ms}", original, Item(b"v", ttl_ms * 10**6), original)
            self.copy_old()
            self.assertAlmostEqual(self.new.ttl_ms(b"%d" % ttl_ms), ttl_ms, delta=HOUR_MS / 10)

    def test_a_key_that_is_not_utf8_is_reported(self):
        self.fill_old([*KEYS, "id:\udcff"])
        summary = self.copy_old(exits=1)
        [example] = summary["examples"]
        self.assertEqual((summary["copied"], example["key"], example["reason"]), (len(KEYS), "id:\ufffd", "unreadable"))
        self.copy_old("--match", "key-*")
        self.hypercache("keys", "--url", self.old.url, exits=1)

    def test_keys_of_paths_are_decoded(self):
        names = ESCAPED | {"other:client": "other%3aclient"} | {key: key for key in ("/batch%20", "batch %20", "100%", "%20%")}
        moved, summary = self.move(names)
        self.assertEqual((moved, summary["copied"]), (list(names), len(names)))
        self.assertIn("--literal-keys", summary["warnings"][-1])

    def test_names_that_only_a_batch_can_have_stored_are_not_decoded(self):
        names = ["like:%abc%de", "off%10,eu", "page:https%3A%2F%2Fx"]
        self.assertEqual(self.move({name: name for name in names})[0], names)

    def test_literal_keys_are_not_decoded(self):
        self.assertEqual(self.move({key: key for key in ESCAPED}, "--literal-keys")[0], list(ESCAPED))

    def test_a_pattern_matches_decoded_keys(self):
        self.assertEqual(self.move(ESCAPED, "--match", "page:/products/*")[0], ["page:/products/1"])

    def test_a_key_that_begins_too_many_others_is_not_replaced(self):
        self.old.matches_max = 2
        self.fill_old(["%2F", "%2Fa", "%2Fb"])
        self.fill_new(["/", "/a", "/b"])
        self.assertEqual(self.copy(self.url, self.old.url)["skipped"], {"exists": 3})

    def test_keys_go_back_as_the_sdk_spells_them(self):
        self.assertEqual(self.go_back(), ESCAPED)
        self.assertEqual(self.copy(self.url, self.old.url)["skipped"], {"exists": len(ESCAPED)})

    def test_literal_keys_go_back_as_batches_spell_them(self):
        self.assertEqual(self.go_back("--literal-keys"), {key: key for key in ESCAPED})
        self.assertEqual(self.copy(self.url, self.old.url, "--literal-keys")["skipped"], {"exists": len(ESCAPED)})

    def test_set_spells_a_key_as_the_sdk_does(self):
        self.hypercache("set", "--url", self.old.url, "page:/products/1", "v")
        self.assertEqual(list(self.old.items), [ESCAPED["page:/products/1"]])

    def test_a_destination_without_a_listing_needs_overwrite(self):
        self.fill_old(["keys"])
        self.old.lists_keys = False
        self.assertIn("--overwrite", self.copy(self.url, self.old.url, exits=2)["error"])
        self.assertEqual(self.go_back("--overwrite"), ESCAPED)

    def test_a_source_that_its_sweep_empties_fails_the_copy(self):
        """The sweep comes once the first 500 keys have arrived, and before the last shard is listed."""
        names = [f"key-{number:03}" for number in range(700)]
        self.fill_old(names)
        first = sorted(names, key=lambda name: (shard_of(name), name))[:500]

        def sweep(path, query):
            if path == "/internal/keys" and int(query["cursor"]) == SHARDS - 1 and self.old.items:
                until("the first keys have arrived", lambda: all(self.new.get(name.encode()) for name in first))
                self.old.items = {}

        self.old.before_request = sweep
        self.assertIn("has emptied it", self.copy_old(exits=3)["error"])

    def test_a_backup_of_an_emptied_source_keeps_what_was_read(self):
        self.fill_old()
        asked = []

        def sweep(path, query):
            asked.append(query.get("key"))
            # The last check asks for a key a second time.
            if path == "/internal/get" and asked.count(query["key"]) > len(self.old.addresses):
                self.old.items = {}

        self.old.before_request = sweep
        earlier = Path(self.work, "cache.backup")
        earlier.write_text("earlier")
        error = self.copy(self.old.management_url, earlier, "--overwrite", exits=3)["error"]
        [remnant] = Path(self.work).glob("cache.backup.*.incomplete")
        self.assertIn(str(remnant), error)
        self.assertEqual((self.copy(remnant, self.url)["copied"], earlier.read_text()), (len(KEYS), "earlier"))

    def test_a_few_deletes_do_not_fail_the_copy(self):
        self.fill_old()
        self.old.before_request = lambda _, query: query.get("key") in KEYS[80::10] and self.old.items.pop(query["key"], None)
        summary = self.copy_old()
        self.assertEqual((summary["copied"], summary["skipped"]), (98, {"expired": 2}))

    def test_a_node_too_old_to_export_names_the_release_that_reads_it(self):
        class EarlyNode(Clients):
            def answer(self, path, query, body):
                return {"members": []} if path == "/cluster/members" else super().answer(path, query, body)

        early = f"http://{self.old.listen(EarlyNode)}"
        for ends in (early, self.url), (self.url, early):
            self.assertRegex(self.copy(*ends, exits=3)["error"], "too old.*binary of release 0.11.0")

    def test_a_listing_reads_no_key(self):
        self.fill_old(["ka", "kb"], ["k"])
        self.old.matches_max = 2
        self.assertEqual(sorted(self.hypercache("keys", "--url", self.old.url).split()), ["k", "ka", "kb"])
        self.assertEqual(self.old.reads, [])

    def test_a_key_too_long_for_the_peer_port_is_reported(self):
        self.fill_old([*KEYS, "%C3%A9" * 499])
        summary = self.copy_old(exits=1)
        self.assertEqual((summary["copied"], summary["skipped"]), (len(KEYS), {"unreadable": 1}))

    def test_going_back_reads_no_key(self):
        self.fill_old([], ["key-000"])
        self.fill_new(KEYS[:50])
        self.fill_new(KEYS[50:], "30m")
        self.old.request_ms = HOUR_MS
        summary = self.copy(self.url, self.old.url)
        self.assertEqual((sorted(self.old.items), self.old.reads, summary["skipped"]), (KEYS, [], {"exists": 1}))
        self.assertIn("may have expired", summary["warnings"][0])

    def test_overwriting_a_server_without_a_listing_reads_no_copied_key(self):
        self.fill_new(KEYS[:50])
        self.fill_new(KEYS[50:], "30m")
        self.old.request_ms, self.old.lists_keys = HOUR_MS, False
        self.copy(self.url, self.old.url, "--overwrite")
        self.assertEqual((sorted(self.old.items), set(self.old.reads)), (KEYS, {"keys"}))

    def test_an_emptied_destination_is_not_blamed_on_memory(self):
        self.fill_new()
        self.old.before_request = lambda _, query: query.get("q", "").startswith("[") and self.old.items.clear()
        self.assertIn("a read of an expired key", self.copy(self.url, self.old.url, exits=1)["warnings"][0])

    def test_long_keys_count_as_arrived(self):
        self.fill_new([f"{first}*[{'é' * 490}/a/?" for first in "a]^-\\/é"])
        for options in [], ["--literal-keys"]:
            self.assertEqual(self.copy(self.url, self.old.url, *options)["copied"], 7)

    def test_a_value_too_large_for_go_is_named(self):
        cluster = self.enterContext(Cluster(NODE, self.work, [1], HYPERCACHE_MEMORY_LIMIT="512MiB", HYPERCACHE_VALUE_LIMIT="16MiB"))
        self.url, self.new = url(cluster), self.client(cluster)
        self.fill_new()
        self.fill_new(["large"], value=bytes(15 << 20))
        self.fill_new(["largest/that fits"], value=bytes(BODY_BYTES_MAX))
        # A batch carries its value in base64.
        for options, named in [([], ["large"]), (["--literal-keys"], ["large", "largest/that fits"])]:
            with self.subTest(options):
                self.old.items = {}
                summary = self.copy(self.url, self.old.url, *options, exits=1)
                self.assertEqual(sorted(it["key"] for it in summary["examples"] if "4 MiB" in it["detail"]), named)
                self.assertEqual(len(self.old.items), len(KEYS) + 2 - len(named))

    def test_writes_outlast_a_lost_owner(self):
        self.fill_new([f"page/{key}" for key in KEYS])
        for options in [], ["--literal-keys"]:
            with self.subTest(options):
                self.old.items, self.old.failing_writes = {}, 5
                self.copy(self.url, self.old.url, *options)
                self.assertEqual(len(self.old.items), len(KEYS))
