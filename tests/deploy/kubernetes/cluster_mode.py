"""Cluster mode: redis-py's cluster client, with its default settings, while pods are replaced; and the placement of a
release, which must not change."""

import collections
import contextlib
import itertools
import re
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pages
import redis
from controlplane import FOLDER, condition, wait_for
from helm import RELEASES, RESTRICTED, expect, expect_stayed
from load import Client
from nodes import running
from pods import SCALED, TRIAL
from running import IMAGE, THIS, TOKEN, manage, metrics_of, set_values

ON, OFF = (set_values(redisCluster__enabled=it) for it in ("true", "false"))
TWO_CORES = set_values(settings__HYPERCACHE_CORES=2)
SPARE_PORT = set_values(settings__HYPERCACHE_REDIS_CLUSTER_SPARE_PORTS=1)
KEYS, WRITERS, PACE_S = 300, 2, 0.02


def seed_of(site):
    return f"hyc-hypercache.{site.namespace}.svc.cluster.local"


def connect(site, **tls):
    def connected():
        # kube-proxy learns of ready pods a moment after this test does.
        with contextlib.suppress(redis.exceptions.RedisClusterException):
            return [redis.RedisCluster(seed_of(site), 7000, password=TOKEN, **tls)]

    return site.wait("the seed to answer", connected)[0]


def routes(site):
    """How many requests of cluster clients took each route, on all pods."""
    counts = collections.Counter()
    for pod in site.pods().values():
        series = r'(?m)^hypercache_redis_cluster_requests_total\{.*route="(\w+)".*\} (\d+)$'
        for route, count in re.findall(series, manage(pod, "/metrics")):
            counts[route] += int(count)
    return counts


def await_direct(site, client):
    """Until the client knows each core of three pods, and none of its requests hops."""

    def is_direct():
        before = routes(site)
        for key in range(KEYS):
            client.get(f"direct-{key}")
        taken = routes(site) - before
        return len(client.get_primaries()) == 6 and set(taken) == {"direct"} and taken["direct"] >= KEYS

    site.wait("all requests to be direct", is_direct)


def write_and_read(client, name, stop):
    """Each key must hold what was last written. Returns the seconds that each step took, and raises any error."""
    held, seconds = {}, []
    for step in itertools.count():
        key, began = f"{name}-{step % KEYS}", time.monotonic()
        if key in held:
            expect(key, client.get(key), held[key])
        held[key] = f"{key} at step {step}".encode()
        client.set(key, held[key])
        seconds.append(time.monotonic() - began)
        if stop.wait(PACE_S):
            return seconds


def restart_under_load(site, clients, pods, schedule=None):
    """The seconds that each step of the clients took while all pods were replaced. On a cordoned machine,
    `schedule` gets the site and the old pods' UIDs, and binds the new pods."""
    before, stop = site.uids(), threading.Event()
    with ThreadPoolExecutor(len(clients)) as pool:
        writers = [pool.submit(write_and_read, client, number, stop) for number, client in enumerate(clients)]
        try:
            site.restart()
            if schedule:
                schedule(site, before)
            site.wait("all pods to be others", lambda: not before & site.uids())
            site.await_rollout(pods)
        finally:
            stop.set()
        return [it for writer in writers for it in writer.result()]


@contextlib.contextmanager
def http_writers(site, host, port):
    """Stock clients write over connections that they keep. They retry nothing, and every request must succeed."""
    sources = Path(__file__).parent / "writers"
    commands = {
        "go": [site.server.programs / "writer"],
        "java": ["java", "-XX:TieredStopAtLevel=1", sources / "Writer.java"],
        "node": ["node", sources / "writer.mjs"],
    }
    counts = {}
    with contextlib.ExitStack() as stack:
        processes = [
            stack.enter_context(running([*command, f"http://{host}:{port}/v1/cache/{name}"], stdout=stack.enter_context(open(site.home / name, "w"))))
            for name, command in commands.items()
        ]
        site.wait("the HTTP clients to write", lambda: all((site.home / name).read_text() for name in commands))
        yield counts
        expect("exit codes of the HTTP clients", {it.poll() for it in processes}, {None})
    counts |= {name: dict(collections.Counter((site.home / name).read_text().splitlines())) for name in commands}
    expect(f"outcomes of HTTP writes ({counts})", set().union(*counts.values()), {"200"})


def serves_through_a_restart(site, **tls):
    clients = [connect(site, **tls) for _ in range(WRITERS)]
    await_direct(site, clients[0])
    done = site.attempt("test", "hyc", "--namespace", site.namespace, "--logs")
    expect(f"exit code of helm test ({done.stderr.strip()} {done.stdout.strip()})", done.returncode, 0)
    expect("HTTP port and shards that it reached", done.stdout.count("and back"), 1 + 6)
    for host in {it.host for it in clients[0].get_primaries()}:
        with redis.Redis(host, 7003, password=TOKEN, **tls) as spare:
            expect(f"the spare port of {host} answers", spare.ping(), True)

    seconds = restart_under_load(site, clients, 3)
    await_direct(site, clients[0])
    return f"{len(seconds)} reads and writes, no error; the slowest pair took {max(seconds):.2f} s"


def is_reached_at_pod_addresses(site):
    """Cluster mode: a stock client goes from the Service straight to the cores, and gets no error in a rolling restart."""
    site.start(3, *TRIAL, *ON, *TWO_CORES, *SPARE_PORT)
    return serves_through_a_restart(site)


def is_reached_by_certified_names(site):
    """Cluster mode: with TLS and cached DNS, a stock client verifies each pod, and gets no error in a rolling restart."""
    command = ["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-subj", "/CN=hyc"]
    command += ["-CA", FOLDER / "ca.crt", "-CAkey", FOLDER / "ca.key", "-keyout", "tls.key", "-out", "tls.crt"]
    command += ["-addext", "basicConstraints=CA:FALSE", "-addext", f"subjectAltName=DNS:*.{site.namespace}.svc.cluster.local"]
    subprocess.run(command, cwd=site.home, check=True, capture_output=True)
    files = {it.name: it.read_text() for it in (site.home / "tls.crt", site.home / "tls.key", FOLDER / "ca.crt")}
    site.install(*TRIAL, *ON, *TWO_CORES, *SPARE_PORT, *set_values(tls__client__existingSecret="tls", tests__tls__existingSecret="tls"))
    site.server.post(f"/api/v1/namespaces/{site.namespace}/secrets", {"metadata": {"name": "tls"}, "stringData": files})
    site.await_rollout(3)
    return serves_through_a_restart(site, ssl=True, ssl_ca_certs=str(FOLDER / "ca.crt"), ssl_check_hostname=True)


def serves_at_the_manuals_addresses(site):
    """After the manual's install with its flags, stock clients work at the manual's addresses, also in a rolling restart."""
    _, *command = pages.helm_install("docs/kubernetes.md", "registry.example")
    command += " ".join(re.findall(r"`(--set ports\S+)`", (pages.ROOT / "docs/kubernetes.md").read_text())).split()
    site.namespace = command[command.index("--namespace") + 1]
    # This machine has no registry, and not ten CPUs to reserve.
    site.helm(*command, *set_values(image__repository=IMAGE, image__tag=THIS, cpuPinning__enabled="false", resources__requests__cpu="50m"))
    site.await_size(5)

    def address(page, pattern):
        """With the domain that a pod's resolver would add."""
        host, port = re.search(pattern, (pages.ROOT / page).read_text())[1].split(":")
        return f"{host}.svc.cluster.local", int(port)

    host, port = address("docs/libraries.md", r'"LOCATION": "redis://(\S+)/1"')
    plain = redis.Redis.from_url(f"redis://{host}:{port}/1")
    expect("the plain client's write", plain.set("greeting", "hello"), True)
    cluster = redis.RedisCluster(*address("docs/kubernetes.md", r"Redis Cluster clients \|.*\| `(\S+)`"))
    with redis.Redis(host, port) as client:
        expect("what a transaction returns", client.pipeline().set("count", 1).incr("count").execute(), [True, 2])
    expect("what the cluster client reads of it", cluster.get("count"), b"2")
    http = Client(*address("docs/kubernetes.md", r"HTTP \|.*\| `http://(\S+)`"), TOKEN)
    expect("what HTTP reads of the plain client", http.ask("GET", "/v1/ns/1/cache/greeting")[2], b"hello")

    with http_writers(site, *http.address) as outcomes:
        seconds = restart_under_load(site, [plain, cluster], 5)
    expect("the first write afterwards", plain.get("greeting"), b"hello")
    return f"{len(seconds)} reads and writes, no error; HTTP: {outcomes}"


def keeps_its_placement(site):
    """Cluster mode: Helm refuses to turn it on or off, also by extraEnv or over orphaned pods, and opens the port alone."""
    site.make_namespace(RESTRICTED)
    site.install(*ON)
    pods = site.expect_pods(5)
    site.expect_refused(["--reuse-values", *OFF], "from slots to hash")
    site.expect_refused(["--reuse-values", *OFF], "hypercache copy")
    site.server.delete(f"/apis/apps/v1/namespaces/{site.namespace}/statefulsets/hyc-hypercache?propagationPolicy=Orphan")
    wait_for("the StatefulSet to be gone", lambda: not site.stateful_set())
    site.expect_refused(["--reuse-values", *OFF], "from slots to hash")
    site.upgrade(*ON)
    expect_stayed(pods, site.expect_pods(5))
    site.uninstall()
    wait_for("the pods to be gone", lambda: not site.pods())

    site.helm("install", "hyc", site.chart_of(RELEASES[-1]), "--namespace", site.namespace)
    site.expect_pods(5)
    site.expect_refused(["--reuse-values", *ON], "from hash to slots")
    site.expect_refused(["--reuse-values", "--set", "extraEnv[0].name=HYPERCACHE_PLACEMENT,extraEnv[0].value=slots"], "redisCluster.enabled")
    site.upgrade("--reuse-values", *set_values(ports__redisCluster=7000))
    # The way to move.
    site.install(*ON, release="new")
    site.expect_pods(5, "new-hypercache")


def stops_a_rollback(site):
    """Cluster mode: a rollback to the other placement stops at its first pod, loses nothing, and an upgrade undoes it."""
    options = [*SCALED, *set_values(minReadySeconds=0)]
    site.start(3, *options, *set_values(ports__redis=6379, ports__redisCluster=7000))
    connect(site).set("key", "one shard")
    sentinel = redis.Sentinel([(seed_of(site), 6379)], sentinel_kwargs={"password": TOKEN})
    expect("the master", sentinel.discover_master("mymaster"), (seed_of(site), 6379))
    expect("what a Sentinel client reads", sentinel.master_for("mymaster", password=TOKEN).get("key"), b"one shard")
    site.expect_refused(["--reuse-values", *ON], "from hash to slots")

    # Without pods there is no placement to keep.
    site.change(replicas=0)
    site.wait("all pods to be gone", lambda: not site.pods())
    site.upgrade(*options, *ON, "--force-conflicts")
    site.await_rollout(3)
    others = {name: pod for name, pod in site.pods().items() if not name.endswith("-2")}
    first = site.pod(2)["metadata"]["uid"]

    with site.load() as load:
        site.helm("rollback", "hyc", "1", "--namespace", site.namespace)

        def is_refused():
            pod = site.pod(2)
            is_new = pod and pod["metadata"]["uid"] != first and pod["status"]["phase"] == "Running"
            return is_new and "placement" in "".join(it for it in site.log(2).splitlines() if "incompatible" in it)

        site.wait("the first pod to be refused", is_refused)
        # By now it has had every chance to join or to found a cluster.
        site.wait("the others to await it", lambda: metrics_of(site.pod(0))["hypercache_dist_members_awaited"] == 1)
        expect("it is ready", condition(site.pod(2), "Ready"), False)
        expect_stayed(others, site.pods())
        load.check()

        site.upgrade(*options, *ON)
        site.await_size(3)
        expect_stayed(others, site.pods())
        return load.check()


WITHOUT_MACHINES = [keeps_its_placement]
# Its pods reserve 10 GiB.
ONE_AT_A_TIME = [serves_at_the_manuals_addresses]
SIDE_BY_SIDE = [stops_a_rollback, is_reached_at_pod_addresses, is_reached_by_certified_names]
