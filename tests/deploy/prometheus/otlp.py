"""Has real nodes push their metrics to the OTLP receiver of a real Prometheus, and asks it what it stored.

    otlp.py NODE
"""

import contextlib
import pathlib
import sys
import tempfile

from check import KEYS, fail, fetch, free_port, query, value, wait_for
from nodes import API, MANAGEMENT, Cluster, running


def start_receiver(stack, folder):
    (folder / "prometheus.yaml").write_text("")
    address = f"127.0.0.1:{free_port()}"
    command = [
        "prometheus",
        "--web.enable-otlp-receiver",
        f"--config.file={folder / 'prometheus.yaml'}",
        f"--storage.tsdb.path={folder / 'data'}",
        f"--web.listen-address={address}",
        "--log.level=error",
    ]
    stack.enter_context(running(command))
    wait_for("Prometheus to be ready", lambda: fetch(address, "/-/ready"))
    return address


def exports(node):
    """How many exports the first node has made, and how many have failed."""
    lines = fetch(node.address(1, MANAGEMENT), "/metrics")[1].decode().splitlines()
    series = dict(line.rsplit(" ", 1) for line in lines if not line.startswith("#"))
    return [int(series[f"hypercache_otlp_{name}_total"]) for name in ("exports", "export_failures")]


def check_export(binary, folder, prometheus, job, cores, **settings):
    settings |= {
        "OTEL_EXPORTER_OTLP_METRICS_ENDPOINT": f"http://{prometheus}/api/v1/otlp/v1/metrics",
        "OTEL_METRIC_EXPORT_INTERVAL": "500",
        "OTEL_SERVICE_NAME": job,
    }
    with Cluster(binary, folder, cores, **settings) as cluster:
        wait_for("an export before any request", lambda: sum(exports(cluster)))
        if exports(cluster)[1]:
            fail(f"{job}: an export was refused: {cluster.log(1).read_text()[-500:]}")
        for key in range(KEYS):
            fetch(cluster.address(1, API), f"/v1/ns/shop/cache/{key}", "PUT", b"value")
        for expression, expected in [
            (f'sum(hypercache_request_duration_seconds_count{{job="{job}"}})', KEYS),
            (f'sum(hypercache_request_duration_seconds_bucket{{job="{job}", le="+Inf"}})', KEYS),
            (f'count(dist_members_alive{{job="{job}"}} == {len(cores)})', len(cores)),
        ]:
            wait_for(f"{expression} to be {expected}", lambda it=expression, n=expected: value(prometheus, it) == n)
        if exports(cluster)[1]:
            fail(f"{job}: an export was refused: {cluster.log(1).read_text()[-500:]}")
        return len(query(prometheus, f'count by (__name__) ({{job="{job}"}})'))


def main(binary):
    with contextlib.ExitStack() as stack:
        folder = pathlib.Path(stack.enter_context(tempfile.TemporaryDirectory()))
        prometheus = start_receiver(stack, folder)
        plain = check_export(binary, folder, prometheus, "alone", [2])
        settings = {"HYPERCACHE_NAMESPACE_QUOTA": "shop=8MiB", "OTEL_EXPORTER_OTLP_COMPRESSION": "gzip"}
        with_quota = check_export(binary, folder, prometheus, "cluster", [1, 2, 1], **settings)
        if with_quota <= plain:
            fail("the metrics of quotas are missing")
    print(f"prometheus: {with_quota} metrics stored from OTLP")


if __name__ == "__main__":
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    main(sys.argv[1])
