"""Copies from and to a model of the Go server, as docs/moving-from-go.md says."""

import threading

from common import Check, path, url
from go_server import EXPIRED, NODES, GoCluster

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
TTLS_MS = {f"key-{number}": (0, 300_000, 86_400_000, EXPIRED)[number % 4] for number in range(600)}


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
            self.assertEqual(self.new.get(key.encode()), None if ttl_ms == EXPIRED else b"\xff", key)
            self.assertTrue(ttl_ms / 2 <= (self.new.ttl_ms(key.encode()) or 0) <= max(1.1 * ttl_ms, 0), key)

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

    def test_ttls_come_from_owners(self):
        self.old.items = {key: (b"\xff", ttl_ms) for key, ttl_ms in TTLS_MS.items()}
        summary = self.copy(self.old.url, self.url)
        self.assertEqual((summary["copied"], summary["skipped"], summary["warnings"]), (450, {"expired": 150}, []))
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
        self.assertIn("--literal-keys", summary["warnings"][0])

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
