"""What Redis 7.0 lacks."""

from common import url
from nodes import until
from servers import WithRedis


class FromValkey(WithRedis):
    def test_hashes_with_field_ttls_are_reported(self):
        valkey = self.server()
        for key in "plain", "session":
            valkey("HSET", key, "user", "a", "otp", "123")
        valkey("HEXPIRE", "session", 3600, "FIELDS", 1, "otp")
        for source in self.source, self.user([valkey], "+@read") + "/0":
            summary = self.copy(source, url(self.nodes), "--overwrite", exits=1)
            self.assertEqual((summary["copied"], summary["skipped"]), (1, {"type:hash-with-field-ttl": 1}))

    def test_the_eviction_order_stays(self):
        valkey = self.server("--maxmemory-policy", "allkeys-lru")
        valkey("SET", "string", "v")
        valkey("HSET", "hash", "field", "v")
        for key in "string", "hash":
            valkey("RESTORE", key, 0, valkey("DUMP", key), "REPLACE", "IDLETIME", 86400)
        self.assertEqual(self.copy(self.source, "/dev/null")["warnings"], [])
        for key in "string", "hash":
            self.assertGreaterEqual(int(valkey("OBJECT", "IDLETIME", key)), 86400)

    def test_a_cluster_has_several_databases(self):
        valkey = self.server("--cluster-enabled", "yes", "--cluster-databases", "4")
        valkey("CLUSTER", "ADDSLOTSRANGE", 0, 16383)
        until("the cluster has formed", lambda: b"cluster_state:ok" in valkey("CLUSTER", "INFO"))
        valkey("SELECT", 3)
        valkey("SET", "k", "v")
        self.assertEqual(self.copy(self.user([valkey], "+@read", "+select"), "/dev/null")["copied"], 1)
        self.copy(self.user([valkey], "+@read"), "/dev/null", exits=1)
