"""Copies from and to a model of the Go server, as docs/moving-from-go.md says."""

import subprocess
import threading
from pathlib import Path

from common import NODE, Check, path, url
from go_server import BODY_BYTES_MAX, EXPIRED, NODES, GoCluster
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
        threading.Thread(target=self.old.serve_forever, args=[0.01]).start()
        self.addCleanup(self.old.shutdown)
        cluster = self.cluster(1)
        self.url, self.new = url(cluster), self.client(cluster)

    def assert_ttls_have_moved(self):
        for key, ttl_ms in TTLS_MS.items():
            self.assertEqual(self.new.get(key.encode()), b"\xff", key)
            self.assertTrue(ttl_ms / 2 <= (self.new.ttl_ms(key.encode()) or 0) <= 1.1 * ttl_ms, key)

    def move(self, names, *options):
        """Each key is its own value. Returns the keys that arrive, and the summary."""
        self.old.items = {name: (key.encode(), 0) for key, name in names.items()}
        summary = self.copy(self.old.url, self.url, *options)
        return [key for key in names if self.new.get(key.encode()) == key.encode()], summary

    def go_back(self, *options):
        """The name under which each key arrives."""
        for key in ESCAPED:
            self.new.ask("PUT", path(key.encode()) + "?ttl=1h", key.encode())
        self.assertEqual(self.copy(self.url, self.old.url, *options)["copied"], len(ESCAPED))
        self.assertEqual(self.copy(self.url, self.old.url, *options)["skipped"], {"exists": len(ESCAPED)})
        self.assertTrue(all(3_000_000 < ttl_ms < 3_700_000 for _, ttl_ms in self.old.items.values()))
        return {value.decode(): name for name, (value, _) in self.old.items.items()}

    def fill_old(self, names=KEYS, expired=()):
        self.old.items = dict.fromkeys(names, (b"v", 0)) | dict.fromkeys(expired, (b"v", EXPIRED))

    def fill_new(self, keys=KEYS, ttl="0", value=b"v"):
        for key in keys:
            self.assertEqual(self.new.ask("PUT", f"{path(key.encode())}?ttl={ttl}", value).status, 200)

    def empty_at_the_last_check(self, query):
        if query.get("q", "").startswith("["):
            self.old.items.clear()

    def test_ttls_come_from_owners(self):
        self.old.items = {key: (b"\xff", ttl_ms) for key, ttl_ms in TTLS_MS.items()}
        summary = self.copy(self.old.url, self.url)
        self.assertEqual((summary["copied"], summary["skipped"], len(summary["warnings"])), (600, {}, 1))
        self.assert_ttls_have_moved()

    def test_each_node_alone_gives_its_own_keys(self):
        self.old.items = {key: (b"\xff", ttl_ms) for key, ttl_ms in TTLS_MS.items()}
        for node in range(NODES):
            self.old.endpoints = [node]
            self.assertIn("only its owners know its TTL", self.hypercache("copy", self.old.url, self.url, exits=1))
        self.assert_ttls_have_moved()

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

    def test_a_key_that_begins_too_many_others_is_copied(self):
        self.old.matches_max = 2
        self.assertEqual(self.move({"/": "%2F", "/a": "%2Fa", "/b": "%2Fb"})[0], ["/", "/a", "/b"])

    def test_keys_go_back_as_the_sdk_spells_them(self):
        self.assertEqual(self.go_back(), ESCAPED)

    def test_literal_keys_go_back_as_batches_spell_them(self):
        self.assertEqual(self.go_back("--literal-keys"), {key: key for key in ESCAPED})

    def test_set_spells_a_key_as_the_sdk_does(self):
        self.hypercache("set", "--url", self.old.url, "page:/products/1", "v")
        self.assertEqual(list(self.old.items), [ESCAPED["page:/products/1"]])

    def test_a_server_without_a_listing_is_only_a_destination(self):
        self.old.lists_keys = False
        self.assertIn("from v0.8.7 on", self.copy(self.old.url, self.url, exits=3)["error"])
        self.assertEqual(self.go_back(), ESCAPED)

    def test_a_key_named_keys_is_no_listing(self):
        self.fill_old(["keys"])
        self.old.lists_keys = False
        self.assertIn("from v0.8.7 on", self.copy(self.old.url, self.url, exits=3)["error"])

    def test_a_ttl_arrives_restarted(self):
        self.old.items, self.old.now_ms = {"session": (b"v", HOUR_MS)}, HOUR_MS - 1
        self.copy(self.old.url, self.url)
        self.assertGreater(self.new.ttl_ms(b"session"), HOUR_MS / 2)

    def test_the_risk_is_told_before_the_first_read(self):
        self.fill_old()
        log, told = Path(self.work, "log"), []
        self.old.before_request = lambda _: self.old.reads or told.append(log.read_text())
        with log.open("w") as output:
            subprocess.run([NODE, "copy", "--quiet", self.old.url, self.url], stdout=output, stderr=output, check=True)
        self.assertIn("can empty its source", told[-1])

    def test_an_emptied_source_fails_the_copy(self):
        for names, expired in [(KEYS, "a"), (KEYS, "key-050a"), (KEYS, "z"), ([], "only")]:
            with self.subTest(expired):
                self.fill_old(names, [expired])
                self.assertIn("a read of an expired key", self.copy(self.old.url, self.url, exits=3)["error"])

    def test_an_emptied_source_stops_the_copy_early(self):
        self.fill_old(expired=["a"])
        self.copy(self.old.url, self.url, "--rate", "20", exits=3)
        self.assertLess(len(set(self.old.reads)), len(KEYS))

    def test_a_source_emptied_between_pages_fails_the_copy(self):
        """Another client reads an expired key once the first page is copied, so no read of the copy misses."""
        names = [f"key-{number:03}" for number in range(600)]
        self.fill_old(names)

        def empty(query):
            if query.get("cursor", "0") != "0":
                for name in names[:500]:
                    until(f"{name} is copied", lambda name=name: self.new.get(name.encode()))
                self.old.items.clear()

        self.old.before_request = empty
        self.assertIn("a read of an expired key", self.copy(self.old.url, self.url, exits=3)["error"])

    def test_a_backup_of_an_emptied_source_keeps_what_was_read(self):
        self.fill_old()
        self.old.before_request = self.empty_at_the_last_check
        earlier = Path(self.work, "cache.backup")
        earlier.write_text("earlier")
        error = self.copy(self.old.url, earlier, "--overwrite", exits=3)["error"]
        [remnant] = Path(self.work).glob("cache.backup.*.incomplete")
        self.assertIn(str(remnant), error)
        self.assertEqual((self.copy(remnant, self.url)["copied"], earlier.read_text()), (len(KEYS), "earlier"))

    def test_a_few_deletes_only_warn(self):
        self.fill_old()
        self.old.before_request = lambda _: self.old.reads and [self.old.items.pop(key, None) for key in KEYS[80::10]]
        summary = self.copy(self.old.url, self.url)
        self.assertEqual((summary["copied"], summary["skipped"]), (98, {"expired": 2}))
        self.assertIn("vanished", summary["warnings"][-1])

    def test_a_listing_reads_no_key(self):
        self.fill_old(["ka", "kb"], ["k"])
        self.old.matches_max = 2
        self.assertEqual(sorted(self.hypercache("keys", "--url", self.old.url).split()), ["k", "ka", "kb"])
        self.assertEqual(self.old.reads, [])

    def test_keys_that_only_owners_find_are_copied(self):
        names = {f"{number}{'é' * 499}": f"{number}{'%C3%A9' * 499}" for number in range(30)}
        self.assertEqual(self.move(names)[0], list(names))

    def test_a_miss_of_another_node_leaves_the_key_behind(self):
        self.fill_old([f"{number}{'%C3%A9' * 499}" for number in range(10)])
        self.old.endpoints = [0]
        self.assertEqual(list(self.copy(self.old.url, self.url, exits=1)["skipped"]), ["unreadable"])

    def test_a_silent_node_may_hold_a_missed_key(self):
        def lose_owners(_):
            if self.old.reads:
                self.old.items, self.old.silent = {}, ["go-1"]

        self.fill_old(KEYS[:20])
        self.old.before_request = lose_owners
        self.assertEqual(list(self.copy(self.old.url, self.url, exits=1)["skipped"]), ["unreadable"])

    def test_going_back_reads_no_key(self):
        self.fill_old([], ["key-000"])
        self.fill_new(KEYS[:50])
        self.fill_new(KEYS[50:], "30m")
        self.old.request_ms = HOUR_MS
        summary = self.copy(self.url, self.old.url)
        self.assertEqual((sorted(self.old.items), self.old.reads, summary["skipped"]), (KEYS, [], {"exists": 1}))
        self.assertIn("may have expired", summary["warnings"][0])

    def test_overwriting_a_server_without_a_listing_reads_no_key_with_a_ttl(self):
        self.fill_new(KEYS[:50])
        self.fill_new(KEYS[50:], "30m")
        self.old.request_ms, self.old.lists_keys = HOUR_MS, False
        self.copy(self.url, self.old.url, "--overwrite")
        self.assertEqual(sorted(self.old.items), KEYS)

    def test_an_emptied_destination_is_not_blamed_on_memory(self):
        self.fill_new()
        self.old.before_request = self.empty_at_the_last_check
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
