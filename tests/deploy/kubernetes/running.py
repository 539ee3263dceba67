"""A release whose pods run, and what the cases do to it."""

import contextlib
import json
import os
import re
import secrets
from pathlib import Path

from controlplane import FOLDER, MACHINE, Refused, wait_for
from helm import RESTRICTED, Site, expect
from images import write_node
from kubelet import TOOLS, import_image
from load import Client, Load
from nodes import GUARD_S

TOKEN = f"token-{secrets.token_hex(16)}"
# For a change that replaces all pods in turn.
ROLLOUT_S = 2 * GUARD_S
TOO_MANY_REQUESTS = 429
IMAGE, THIS, LAST = "localhost/hypercache", "this", "last"
NODE = f"/api/v1/nodes/{MACHINE}"


def set_values(**values):
    """Options of Helm; a dot is written as two underscores."""
    return [
        word
        for name, value in values.items()
        for word in ("--set", f"{name.replace('__', '.')}={value}")
    ]


COMMON = set_values(
    image__repository=IMAGE,
    image__tag=THIS,
    auth__token__value=TOKEN,
    tests__image__repository=TOOLS.partition(":")[0],
    tests__image__tag=TOOLS.partition(":")[2],
)


def provide_images(node, last):
    """Imports the images of both releases into containerd."""
    for tag, program in ((THIS, node), (LAST, last / "hypercache")):
        archive = FOLDER / f"{tag}.tar"
        write_node(archive, f"{IMAGE}:{tag}", program)
        import_image(archive)


def manage(pod, path, method="GET"):
    """What the management port of a pod answers."""
    status, _, said = Client(pod["status"]["podIP"], 8081, TOKEN).ask(method, path, Connection="close")
    expect(f"status of {method} {path}", status, 200)
    return said.decode()


def metrics_of(pod):
    """The gauges and counters of the cluster, as one pod reports them."""
    series = re.findall(r"(?m)^(hypercache_dist_\w+)(?:\{.*\})? (\d+)$", manage(pod, "/metrics"))
    return {name: int(value) for name, value in series}


def container_of(pod):
    (container,) = pod["status"]["containerStatuses"]
    return container


def cgroup_of(pod):
    """The file that lists the processes in the memory cgroup of a pod's container."""
    name = container_of(pod)["containerID"].rpartition("/")[2]
    path = f"kubepods/burstable/pod{pod['metadata']['uid']}/{name}/cgroup.procs"
    version_1 = Path("/sys/fs/cgroup/memory")
    return (version_1 if version_1.exists() else version_1.parent) / path


def kill(pod, signal):
    os.kill(int(cgroup_of(pod).read_text()), signal)


class Running(Site):
    def install(self, *options):
        self.make_namespace(RESTRICTED)
        return super().install(*COMMON, *options)

    def start(self, count, *options):
        self.install(*options)
        self.await_rollout(count)

    def upgrade(self, *options):
        return super().upgrade(*COMMON, *options)

    def await_rollout(self, count):
        """Until there are so many pods, all available and of the present revision."""

        def done():
            found = self.stateful_set()
            status = found["status"]
            counted = ("replicas", "readyReplicas", "availableReplicas", "updatedReplicas")
            return (
                status.get("observedGeneration") == found["metadata"]["generation"]
                and {status.get(field, 0) for field in counted} == {count}
                and status["currentRevision"] == status["updateRevision"]
            )

        self.wait(f"{count} pods to be available", done)

    def has_settled(self, count):
        """Whether so many nodes own the keys, and no change of owners is under way."""
        found = json.loads(manage(self.pod(0), "/cluster/rebalance"))
        return (found["stage"], len(found["owners"])) == ("settled", count)

    def await_size(self, count):
        """Until the StatefulSet, the owners and the disruption budget all count so many pods."""
        self.await_rollout(count)
        self.wait(f"{count} owners to settle", lambda: self.has_settled(count))
        self.expect_budget(count, count - 1)

    def await_restart(self, ordinal):
        """How a pod's container ended, once it is ready again."""

        def restarted():
            container = container_of(self.pod(ordinal))
            return container["restartCount"] and container["ready"] and container["lastState"]["terminated"]

        return self.wait(f"pod {ordinal} to restart", restarted)

    def keep_logs(self):
        """The kubelet removes a log with its pod; a second link to the file stays."""
        with contextlib.suppress(FileNotFoundError):
            for log in Path("/var/log/pods").glob(f"{self.namespace}_*/*/*.log"):
                with contextlib.suppress(FileExistsError):
                    (FOLDER / f"{log.parts[-3]}-{log.name}").hardlink_to(log)

    def wait(self, what, ask):
        def look():
            self.keep_logs()
            return ask()

        try:
            return wait_for(what, look, ROLLOUT_S, step=0.5)
        except AssertionError as late:
            raise AssertionError(f"{late}: {self.troubles()}") from None

    def troubles(self):
        """What the containers wait for, and what Kubernetes warns of."""
        told = []
        for name, pod in self.pods().items():
            containers = pod["status"].get("containerStatuses", [])
            states = [json.dumps(container["state"]) for container in containers]
            told.append(f"{name} is {pod['status']['phase']} {' '.join(states)}")
        events = self.server.list("events", "/api/v1", self.namespace)
        told += {event["message"] for event in events if event["type"] == "Warning"}
        return "; ".join(told)

    def pod(self, ordinal):
        return self.find(f"/api/v1/{{}}/pods/hyc-hypercache-{ordinal}")

    def uids(self):
        return {pod["metadata"]["uid"] for pod in self.pods().values()}

    def log(self, ordinal, query=""):
        path = f"/api/v1/namespaces/{self.namespace}/pods/hyc-hypercache-{ordinal}/log?{query}"
        return self.server.ask("GET", path)[0].decode()

    def serving(self, ordinal):
        """The line in which a node says how it serves."""
        (said,) = (line for line in self.log(ordinal).splitlines() if '"serving"' in line)
        return json.loads(said)

    def client_of(self, service="hyc-hypercache"):
        found = self.service(service)["spec"]
        return found["clusterIP"], found["ports"][0]["port"], TOKEN

    def load(self):
        return Load(*self.client_of())

    def change(self, **spec):
        """Changes the StatefulSet without Helm, as kubectl does."""
        self.server.patch(f"/apis/apps/v1/namespaces/{self.namespace}/statefulsets/hyc-hypercache", {"spec": spec})

    def restart(self):
        self.change(template={"metadata": {"annotations": {"restarted": "now"}}})

    @contextlib.contextmanager
    def cordoned(self):
        self.server.patch(NODE, {"spec": {"unschedulable": True}})
        try:
            yield
        finally:
            self.server.patch(NODE, {"spec": {"unschedulable": False}})

    def evict(self, ordinal):
        """Whether the disruption budget lets an eviction take the pod."""
        about = {"name": f"hyc-hypercache-{ordinal}", "namespace": self.namespace}
        path = f"/api/v1/namespaces/{self.namespace}/pods/{about['name']}/eviction"
        try:
            self.server.post(path, {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": about})
        except Refused as refused:
            if refused.args[0] != TOO_MANY_REQUESTS:
                raise
            return False
        return True

    def last_seen(self, pod):
        """The pod as it was in the end; `pod` is how it was before it had to go."""
        about = pod["metadata"]
        return self.server.last_seen(
            f"/api/v1/namespaces/{self.namespace}/pods", about["name"], about["resourceVersion"]
        )
