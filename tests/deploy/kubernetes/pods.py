"""What needs pods that run: their CPUs, probes and memory, and clients who must notice nothing while
pods are replaced."""

import json
import shutil
import signal
import subprocess
import tempfile
from pathlib import Path

from controlplane import MACHINE
from helm import expect, expect_stayed
from kubelet import DNS_TTL_S, UNCACHED, ttl_of
from load import QUORUM, Client, busy
from metrics import BUSY, cpu_use
from running import LAST, NODE, TOKEN, Running, cgroup_of, container_of, kill, manage, metrics_of, set_values

# Three nodes that share the machine's CPUs, with each other and with the pods of other cases.
TRIAL = ["--values", "chart/hypercache/examples/trial.yaml", *set_values(resources__requests__cpu="50m")]
# The same, but a pod that was removed loses its place sooner.
SCALED = [*TRIAL, *set_values(cluster__seedPods=3, settings__HYPERCACHE_DEAD_GRACE="20s")]
# One node with a whole CPU, of a machine that has two.
PINNED = ("--set", "replicaCount=1,resources.limits.cpu=1,resources.limits.memory=1Gi")
PINNED += ("--set", "settings.HYPERCACHE_BUFFER_LIMIT=64MiB,settings.HYPERCACHE_HINT_BYTES=32MiB")
# The longest that a request may wait while pods are replaced in an orderly way.
PROMPT_S = 1
ZONE = "topology.kubernetes.io/zone"


class State:
    """One of each kind of state that nodes must hand on to the pods that replace them."""

    # More than the load has keys, so that its own deletes cannot make up the number.
    TOMBSTONES = 1000

    def __init__(self, site):
        self.site, self.client = site, Client(*site.client_of())
        self.held, self.locks = {}, []
        self.put("cleared", stays=False, **{"X-Cache-Consistency": "ALL"})
        manage(site.pod(0), "/clear", "POST")
        # Until a node has heard of the clear, what it writes may be cleared too (docs/consistency.md).
        for pod in site.pods().values():
            client = Client(pod["status"]["podIP"], 8080, TOKEN)
            client.insist("GET", "/v1/cache/cleared", wanted=(404,), Connection="close", **{"X-Cache-Consistency": "ONE"})

    def put(self, key, query="", stays=True, **headers):
        self.client.insist("PUT", f"/v1/cache/{key}{query}", key, **headers)
        self.held[key] = key.encode() if stays else None

    def write(self, name):
        self.put(f"{name}-value")
        self.put(f"{name}-deleted-0", stays=False)
        keys = [f"{name}-deleted-{number}" for number in range(self.TOMBSTONES)]
        self.client.insist("POST", "/v1/cache/batch/delete", json.dumps({"keys": keys}))
        self.locks.append(f"{name}-lock")
        self.put(self.locks[-1], "?keep=true", **{"If-None-Match": "*"})
        self.put(f"{name}-tagged", stays=False, **{"X-Cache-Tags": name})
        self.put(f"{name}-below:key", stays=False)
        for mark in ({"tags": [name]}, {"prefix": f"{name}-below:"}):
            self.client.insist("POST", "/v1/invalidate", json.dumps(mark))

    def check(self):
        for key, value in self.held.items():
            status, said = self.client.insist("GET", f"/v1/cache/{key}", wanted=(200, 404), **QUORUM)
            expect(key, said if status == 200 else None, value)
        kept = {name: metrics_of(pod)["hypercache_dist_tombstones_active"] for name, pod in self.site.pods().items()}
        # No pod has a tombstone twice, so each of three pods must have them all.
        copies = sum(min(count, self.TOMBSTONES) for count in kept.values())
        expect(f"every owner has the tombstones ({kept})", copies >= min(3, len(kept)) * self.TOMBSTONES, True)
        for key in self.locks:
            status, _ = self.client.insist("PUT", f"/v1/cache/{key}", "", (200, 412), **{"If-None-Match": "*"})
            expect(f"answer to a second holder of {key}", status, 412)


def has_a_cpu_of_its_own(site):
    """A pod has a CPU that no other pod may use, and its node finds that from inside."""
    site.start(1, *PINNED, *set_values(minReadySeconds=0, cpuPinning__requireExclusive="true"))
    serving = site.serving(0)
    expect("pinned", serving["pinned"], True)
    given = json.loads(Path("/var/lib/kubelet/cpu_manager_state").read_text())
    uid = site.pod(0)["metadata"]["uid"]
    expect("its CPUs as the kubelet has them", given["entries"][uid]["hypercache"], serving["cpus"])
    expect("CPUs of others are others", given["defaultCpuSet"] != serving["cpus"], True)


def passes_its_test(site):
    """`helm test` writes and reads through each port of the client Service, where clients need a token."""
    site.start(3, *TRIAL, *set_values(ports__redis=6379, ports__memcached=11211))
    stranger = Client(*site.client_of()[:2], "not-the-token")
    stranger.insist("GET", "/v1/cache/key", wanted=(401,))
    done = site.attempt("test", "hyc", "--namespace", site.namespace, "--logs")
    expect(f"exit code ({done.stderr.strip()} {done.stdout.strip()})", done.returncode, 0)
    expect("said by the test", done.stdout.count("and back"), 3)


def takes_service_account_tokens(site):
    """Service accounts log in with their tokens and get the scopes that the policy gives them."""
    accounts = f"/api/v1/namespaces/{site.namespace}/serviceaccounts"
    subject = f"system:serviceaccount:{site.namespace}:"
    policy = [{"subject": f"{subject}cart", "scopes": ["read", "write"]}, {"subject": f"{subject}*", "scopes": ["read"]}]
    oidc = set_values(auth__oidc__issuer="https://kubernetes.default.svc", auth__oidc__audience="hypercache")
    # As on OpenShift, the user is not that of the image.
    user = set_values(podSecurityContext__runAsUser=1000680000, podSecurityContext__fsGroup=1000680000)
    auth = set_values(auth__token__value="", auth__policy__existingSecret="auth", auth__peerToken__existingSecret="auth")
    site.install(*TRIAL, *oidc, *user, *auth, *set_values(auth__oidc__kubernetes="true"))
    files = {"policy.yaml": json.dumps({"oidc_identities": policy}), "token": TOKEN}
    secret = {"metadata": {"name": "auth"}, "stringData": files}
    site.server.post(f"/api/v1/namespaces/{site.namespace}/secrets", secret)
    site.server.post(accounts, {"metadata": {"name": "cart"}})
    site.await_rollout(3)

    def client(account, *audiences):
        answer = site.server.post(f"{accounts}/{account}/token", {"spec": {"audiences": audiences}})
        return Client(*site.client_of()[:2], answer["status"]["token"])

    client("cart", "hypercache").insist("PUT", "/v1/cache/key", "value")
    reader = client("default", "hypercache")
    expect("what another account reads", reader.insist("GET", "/v1/cache/key", **QUORUM)[1], b"value")
    reader.insist("PUT", "/v1/cache/key", "other", (403,))
    client("cart").insist("GET", "/v1/cache/key", wanted=(401,))


def runs_on_io_uring_by_the_profile(site):
    """A node runs on io_uring where the machine has the chart's seccomp profile."""
    profile = Path("/var/lib/kubelet/seccomp/hypercache/io-uring.json")
    profile.parent.mkdir(parents=True, exist_ok=True)
    shutil.copy(site.chart / "files" / "seccomp-io-uring.json", profile)
    site.start(3, *TRIAL, *set_values(ioUring__enabled="true"))
    driver = site.serving(0)["driver"]
    expect(f"{driver} is io_uring", driver.startswith("io_uring"), True)
    expect_flamegraph(site)


def is_profiled(site):
    """A pod draws its flamegraph under the runtime's default seccomp profile."""
    site.start(3, *TRIAL)
    expect_flamegraph(site)


def expect_flamegraph(site):
    management = Client(site.pod(0)["status"]["podIP"], 8081, site.client_of()[2])
    with site.load():
        site.wait("a flamegraph with whole stacks",
                  lambda: b"Core" in management.insist("GET", "/debug/pprof/flamegraph?seconds=2")[1])


def is_replaced_with_cached_dns(site):
    """With cached DNS, a rolling restart and an upgrade in the middle of it lose and delay nothing."""
    return restart_and_upgrade(site, cached=True)


def is_replaced_with_uncached_dns(site):
    """With uncached DNS, a rolling restart and an upgrade in the middle of it lose and delay nothing."""
    site.namespace = UNCACHED
    return restart_and_upgrade(site, cached=False)


def restart_and_upgrade(site, cached):
    site.start(3, *TRIAL)
    before, ttls = site.uids(), set()
    state = State(site)
    state.write("before")

    def are_replaced():
        # Asking also keeps the old addresses in the cache.
        for name in site.pods():
            ttls.add(ttl_of(f"{name}.hyc-hypercache-headless.{site.namespace}.svc.cluster.local"))
        return not before & site.uids()

    with site.load() as load:
        site.restart()
        # The hard moment for the StatefulSet: pod 0 is not available.
        site.wait("the restart to reach pod 0", are_replaced)
        before = {site.pod(ordinal)["metadata"]["uid"] for ordinal in (1, 2)}
        site.upgrade(*TRIAL, *set_values(cluster__capacity=50000))
        site.wait("the upgrade to replace the pods", are_replaced)
        site.await_rollout(3)
        expect("answers came from a cache", bool(ttls - {DNS_TTL_S, None}), cached)
        state.check()
        return load.check(PROMPT_S)


def runs_the_last_image(site: Running) -> None:
    """This chart runs the image of the last release."""
    site.start(3, *TRIAL, *set_values(image__tag=LAST, minReadySeconds=0))
    site.await_size(3)


def keeps_two_copies_and_changes_them(site):
    """With two copies, clients lose nothing when a pod is killed, in a rolling restart, and on the way to three and back."""

    def options(copies):
        return *TRIAL, *set_values(cluster__replicationFactor=copies, minReadySeconds=0)

    def arrive_at(copies, replaced):
        def is_whole():
            metrics = metrics_of(site.pod(0))
            return (metrics["hypercache_dist_replication"], metrics["hypercache_dist_members_away"]) == (copies, 0)

        site.wait("the pods to be replaced", lambda: not replaced & site.uids())
        site.await_rollout(3)
        site.wait(f"{copies} copies", lambda: is_whole() and site.has_settled(3))

    site.start(3, *options(2))
    with site.load() as load:
        # Stopped first, or the kubelet would restart it before the others go on without it.
        kill(site.pod(2), signal.SIGSTOP)
        site.wait("a failover", lambda: metrics_of(site.pod(0))["hypercache_dist_members_away"])
        kill(site.pod(2), signal.SIGKILL)
        site.await_restart(2)
        arrive_at(2, set())
        killed = load.check()
    with site.load() as load:
        before = site.uids()
        site.restart()
        arrive_at(2, before)
        for copies in 3, 2:
            before = site.uids()
            site.upgrade(*options(copies))
            arrive_at(copies, before)
        return f"killed: {killed}; rolled: {load.check(PROMPT_S)}"


def is_drained(site):
    """A drain takes one pod at a time, each ends by itself, and clients lose nothing."""
    site.start(3, *TRIAL, *set_values(minReadySeconds=0))
    before = site.uids()
    with site.load() as load:
        first = site.pod(0)
        with site.cordoned():
            site.wait("the first eviction to be allowed", lambda: site.evict(0))
            expect("the next one is, while a pod is away", site.evict(1), False)
            expect("its exit code", container_of(site.last_seen(first))["state"]["terminated"]["exitCode"], 0)
        # From here on, as if there was another machine for them.
        for ordinal in (1, 2):
            site.wait("an eviction to be allowed", lambda ordinal=ordinal: site.evict(ordinal))
        site.wait("all pods to be others", lambda: not before & site.uids())
        site.await_rollout(3)
        return load.check(PROMPT_S)


def ends_at_sigterm(site):
    """At SIGTERM a node, as process 1, hands over and exits with 0, and clients lose nothing."""
    site.start(3, *TRIAL)
    with site.load() as load:
        kill(site.pod(1), signal.SIGTERM)
        expect("exit code", site.await_restart(1)["exitCode"], 0)
        expect("it has handed over", '"drained' in site.log(1, "previous=true"), True)
        return load.check()


def comes_back_when_killed_for_memory(site):
    """A pod that the kernel kills for its memory comes back, and clients lose nothing."""
    site.start(3, *TRIAL)
    with site.load() as load:
        # A file in memory counts against the pod's limit, and cannot be killed in place of the node.
        with tempfile.TemporaryFile(dir="/run") as file:
            fill = f"echo 0 >{cgroup_of(site.pod(1))} && exec head --bytes=1G /dev/zero"
            subprocess.run(["sh", "-c", fill], stdout=file, check=False)
        expect("why it ended", site.await_restart(1)["reason"], "OOMKilled")
        return load.check()


def grows_and_shrinks(site):
    """From three nodes to five and back, pods that stay are the same, and clients lose nothing."""
    site.start(3, *SCALED)
    pods = site.pods()
    with site.load() as load:
        for count in (5, 3):
            site.upgrade(*SCALED, *set_values(replicaCount=count))
            site.await_size(count)
            expect_stayed(pods, site.pods())
        return load.check(PROMPT_S)


def autoscaled(pods_at_once, metrics=(), cpu_percent=80):
    """Options for an autoscaler of 3 to 5 pods that decides in seconds, not minutes."""
    behavior = {
        "scaleUp": {"stabilizationWindowSeconds": 0},
        "scaleDown": {
            "stabilizationWindowSeconds": 5,
            # Long enough for a pod to end, and too short for it to lose its place.
            "policies": [{"type": "Pods", "value": pods_at_once, "periodSeconds": 15}],
        },
    }
    values = {"enabled": True, "maxReplicas": 5, "cpuPercent": cpu_percent, "behavior": behavior, "metrics": metrics}
    # A percent is 1m. `Load` costs a pod 10 to 15m.
    return [*SCALED, *set_values(resources__requests__cpu="100m"), "--set-json", f"autoscaling={json.dumps(values)}"]


def next_size(site, count):
    """The number of pods that the autoscaler asks for next."""
    (size,) = site.wait("the autoscaler to act", lambda: {site.stateful_set()["spec"]["replicas"]} - {count})
    return size


def is_autoscaled_one_by_one(site):
    """The autoscaler adds pods for CPU load, and removes the next one only when owners have settled."""
    metric = {"metric": {"name": "hypercache_unsettled"}, "target": {"type": "Value", "value": "1"}}
    # `busy` uses what CPU time is left: 900m on an idle machine, under 200m on a busy one. With a target of
    # 20m, 90m ask for five pods. Scaling in needs a target that is well above the cost of `Load`.
    options, relaxed = (autoscaled(1, [{"type": "External", "external": metric}], percent) for percent in (20, 80))
    site.start(3, *options)
    with site.load() as load:
        with busy(Client(*site.client_of())):
            site.await_size(5)
            site.upgrade(*options)
            expect("pods after `helm upgrade`", site.stateful_set()["spec"]["replicas"], 5)
            site.upgrade(*relaxed)
        expect("pods after the first step", next_size(site, 5), 4)
        expect("pods after the second step", next_size(site, 4), 3)
        expect("four owners had settled before it", site.has_settled(4), True)
        site.await_size(3)
        return load.check()


def is_autoscaled_two_at_once(site):
    """When the autoscaler removes two pods at once, clients lose nothing."""
    options = autoscaled(2)
    site.start(5, *options, *set_values(replicaCount=5))
    site.await_size(5)
    with site.load() as load:
        # Until all are measured, the autoscaler takes the others for busy and may remove only one.
        site.wait("every pod to be measured", lambda: len(list(cpu_use(site.server, site.namespace))) == 5)
        # This lowers the autoscaler's minimum and leaves the pods to it.
        site.upgrade(*options)
        expect("pods after one step", next_size(site, 5), 3)
        site.await_size(3)
        return load.check()


def is_autoscaled_by_work(site):
    """With a busy metric, the autoscaler adds pods when their cores work."""
    options = set_values(autoscaling__enabled="true", autoscaling__busyMetric=BUSY, autoscaling__cpuPercent=2)
    site.start(3, *SCALED, *options, *set_values(autoscaling__maxReplicas=4, autoscaling__behavior__scaleUp__stabilizationWindowSeconds=0))
    expect("idle pods", site.stateful_set()["spec"]["replicas"], 3)
    with busy(Client(*site.client_of())):
        expect("busy pods", next_size(site, 3), 4)


def survives_the_loss_of_a_zone(site):
    """Pods take their zone from their machine, else from a value, and a zone can be lost."""
    label = zone_label(site)
    site.stack.callback(site.server.patch, NODE, {"metadata": {"labels": {label: None, ZONE: None}}})
    options = set_values(replicaCount=6, minReadySeconds=0, cluster__zoneLabel=label)
    with site.cordoned():
        site.install(*TRIAL, *options, "--set-json", f"podLabels={json.dumps({label: 'a'})}")
        for zone, ordinals in [(None, (0, 1)), ("b", (2, 3)), ("c", (4, 5))]:
            place(site, ordinals, label, zone)
        site.await_size(6)
        zones = {f"hyc-hypercache-{ordinal}": zone for ordinal, zone in enumerate("aabbcc")}

        def zones_are_known():
            found = json.loads(manage(site.pod(0), "/cluster/partitions"))
            return dict(zip(found["members"], found.get("zones") or [])) == zones and site.has_settled(6)

        site.wait("the owners to have their zones", zones_are_known)
        client = Client(*site.client_of())
        for key in range(100):
            owners = json.loads(client.insist("GET", f"/v1/owners/{key}")[1])["owners"]
            expect(f"zones of key {key}", sorted(zones[owner] for owner in owners), ["a", "b", "c"])
        (endpoints,) = site.server.list(
            "endpointslices", "/apis/discovery.k8s.io/v1", site.namespace, "kubernetes.io/service-name=hyc-hypercache"
        )
        expect("the Service keeps clients in their zone", any("hints" in it for it in endpoints["endpoints"]), True)

        # The kubelet backs off only from the second crash on. A node that it restarted before its pod
        # is deleted would leave the cluster, and never be dead.
        for ordinal in (4, 5):
            kill(site.pod(ordinal), signal.SIGKILL)
            site.await_restart(ordinal)
        site.await_size(6)

        with site.load() as load:
            lost = [site.pod(4), site.pod(5)]
            for pod in lost:
                kill(pod, signal.SIGKILL)
            for pod in lost:
                name = pod["metadata"]["name"]
                site.server.delete(f"/api/v1/namespaces/{site.namespace}/pods/{name}?gracePeriodSeconds=0")
            site.wait("two members to be dead", lambda: metrics_of(site.pod(0))["hypercache_dist_members_dead"] == 2)
            load.check()
            place(site, (4, 5), label, "c")
            site.await_size(6)
            return load.check()


def zone_label(site):
    """Kubernetes 1.33 copies the zone under another name."""
    return "topology.k8s.io/zone" if site.server.minor == 33 else ZONE


def place(site, ordinals, label, zone):
    """Moves the one machine into a zone, and binds pending pods to it as the scheduler would."""
    site.server.patch(NODE, {"metadata": {"labels": {label: zone, ZONE: zone}}})
    probe = {"metadata": {"name": "probe"}, "spec": {"nodeName": MACHINE, "containers": [{"name": "a", "image": "a"}]}}

    def is_copied():
        admitted = site.server.post("/api/v1/namespaces/default/pods?dryRun=All", probe)
        return admitted["metadata"].get("labels", {}).get(label) == zone

    site.wait("the API server to know the machine's zone", is_copied)
    for ordinal in ordinals:
        name = site.wait(f"pod {ordinal} to be made", lambda ordinal=ordinal: site.pod(ordinal))["metadata"]["name"]
        binding = {"metadata": {"name": name}, "target": {"kind": "Node", "name": MACHINE}}
        site.server.post(f"/api/v1/namespaces/{site.namespace}/pods/{name}/binding", binding)


def comes_back_from_snapshots(site):
    """With volumes for snapshots, a release that is scaled to no pods and back has its items."""
    # One more than the seeds.
    pods = 6
    # Twice as many as needed: a pod that lost its claim gets an empty one, as from a provisioner.
    for number in range(2 * pods):
        make_volume(site.server, f"snapshots-{number}")
    options = set_values(replicaCount=pods, snapshots__enabled="true", settings__HYPERCACHE_JOIN_TIMEOUT="1m")
    site.start(pods, *TRIAL, *options)
    state = State(site)
    state.write("before")
    site.change(replicas=0)
    site.wait("all pods to be gone", lambda: not site.pods())
    site.change(replicas=pods)
    site.await_rollout(pods)
    state.check()
    site.uninstall()
    site.wait("the claims to go", lambda: not site.server.list("persistentvolumeclaims", "/api/v1", site.namespace))


def make_volume(server, name):
    """A volume that belongs to root, as a new disk does."""
    folder = Path("/var/volumes", name)
    folder.mkdir(parents=True)
    anywhere = {"key": "kubernetes.io/hostname", "operator": "Exists"}
    spec = {
        "capacity": {"storage": "1Gi"},
        "accessModes": ["ReadWriteOnce"],
        "local": {"path": str(folder)},
        "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [anywhere]}]}},
    }
    server.post("/api/v1/persistentvolumes", {"metadata": {"name": name}, "spec": spec})


# These take a CPU of the machine, cordon it or change its labels.
ONE_AT_A_TIME = [has_a_cpu_of_its_own, is_drained, survives_the_loss_of_a_zone]
# These mostly wait for Kubernetes. The longest come first.
SIDE_BY_SIDE = [
    is_autoscaled_one_by_one,
    keeps_two_copies_and_changes_them,
    runs_the_last_image,
    is_replaced_with_cached_dns,
    is_replaced_with_uncached_dns,
    is_autoscaled_two_at_once,
    comes_back_from_snapshots,
    grows_and_shrinks,
    comes_back_when_killed_for_memory,
    is_autoscaled_by_work,
    ends_at_sigterm,
    passes_its_test,
    takes_service_account_tokens,
    runs_on_io_uring_by_the_profile,
    is_profiled,
]
