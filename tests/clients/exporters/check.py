"""Run by ./run, which starts the cluster: the exporters report what clients did."""

import contextlib
import os
import socket
import subprocess
import time
import unittest
import urllib.request

from nodes import GUARD_S, running
from protocols import Redis, ask_memcached


@contextlib.contextmanager
def exporter(*command):
    """Yields a function that scrapes until its argument holds for the series."""
    with socket.create_server(("127.0.0.1", 0)) as free:
        address = f"127.0.0.1:{free.getsockname()[1]}"

    def scrape(is_current):
        deadline, series = time.monotonic() + GUARD_S, None
        while time.monotonic() < deadline:
            with contextlib.suppress(OSError), urllib.request.urlopen(f"http://{address}/metrics") as page:
                lines = [line for line in page.read().decode().splitlines() if not line.startswith("#")]
                series = {name: float(value) for name, _, value in (line.rpartition(" ") for line in lines)}
                if is_current(series):
                    return series
            time.sleep(0.05)
        raise AssertionError(f"the exporter still reports {series}")

    with running([*command, f"--web.listen-address={address}"], stderr=subprocess.DEVNULL):
        yield scrape


class Exporters(unittest.TestCase):
    def expect(self, series, exact, positive):
        self.assertEqual(exact, {name: series.get(name) for name in exact})
        for name in positive:
            self.assertGreater(series.get(name, 0), 0, name)

    def test_redis_exporter(self):
        node = os.environ["REDIS"].split()[0]
        requests = ["FLUSHALL", "SET a 1 EX 600", "SET b 1", "GET a", "GET b", "GET c", "NO"]
        with Redis(node) as client:
            client.pipeline([request.split() for request in requests])
        with exporter("prometheus-redis-exporter", f"--redis.addr=redis://{node}", "--export-client-list") as scrape:
            series = scrape(lambda series: series.get('redis_db_keys_expiring{db="db0"}') == 1)
        exact = {
            "redis_up": 1,
            'redis_commands_total{cmd="get"}': 3,
            'redis_commands_total{cmd="set"}': 2,
        }
        positive = [
            'redis_commands_duration_seconds_total{cmd="get"}',
            'redis_errors_total{err="ERR"}',
            "redis_config_maxmemory",
            "redis_connected_clients",
            "redis_memory_max_bytes",
            "redis_memory_used_rss_bytes",
            "redis_net_input_bytes_total",
            "redis_net_output_bytes_total",
        ]
        self.expect(series, exact, positive)
        self.assertIn("redis_slowlog_length", series)
        # Later versions of the exporter have other names for these.
        self.assertTrue([name for name in series if "connected_client" in name and 'name="redis_exporter"' in name])
        self.assertGreater(series["redis_cpu_user_seconds_total"] + series["redis_cpu_sys_seconds_total"], 0)

    def test_memcached_exporter(self):
        node = os.environ["MEMCACHED"].split()[1]
        cas = ask_memcached(node, "set m 0 0 1\r\n1\r\ngets m")[1].split()[-1]
        swaps = "".join(f"cas {key} 0 0 1 {cas}\r\n2\r\n" for key in ["m", "m", "m", "none"])
        ask_memcached(node, swaps + "incr m 1\r\ndelete m\r\ndelete m")
        with exporter("memcached_exporter", f"--memcached.address={node}") as scrape:
            series = scrape(lambda series: "memcached_up" in series)
        counts = {("cas", "hit"): 1, ("cas", "badval"): 2, ("cas", "miss"): 1}
        counts |= {("incr", "hit"): 1, ("delete", "hit"): 1, ("delete", "miss"): 1}
        exact = {f'memcached_commands_total{{command="{of}",status="{how}"}}': n for (of, how), n in counts.items()}
        positive = ["current_connections", "limit_bytes", "max_connections", "read_bytes_total", "written_bytes_total"]
        self.expect(series, exact | {"memcached_up": 1}, [f"memcached_{name}" for name in positive])


if __name__ == "__main__":
    unittest.main()
