"""Helm as an operator has it, who works in one namespace, and what is to be seen there."""

import contextlib
import os
import subprocess
import tempfile
from pathlib import Path

from controlplane import OPERATOR, wait_for

# The commit of the last release, whose chart the upgrades start from.
RELEASES = ["0200ee4d"]
# What Kubernetes puts into every namespace.
OF_EVERY_NAMESPACE = {("ServiceAccount", "default"), ("ConfigMap", "kube-root-ca.crt")}
# What controllers make of other objects without saying whose it is.
DERIVED = {"Endpoints", "IPAddress"}
RESTRICTED = {
    f"pod-security.kubernetes.io/{mode}": "restricted" for mode in ("enforce", "audit", "warn")
}


def expect(what, found, expected):
    if found != expected:
        raise AssertionError(f"{what}: {found!r}, not {expected!r}")


class Site:
    """A namespace, and one Helm as an operator has it who works there."""

    def __init__(self, server, helm, chart, namespace):
        self.server, self.program, self.chart = server, helm, chart
        # As an operator at the top of the tree writes it.
        self.folder = f"{chart.parent.name}/{chart.name}"
        self.namespace = namespace
        self.user = OPERATOR
        self.stack = contextlib.ExitStack()

    def __enter__(self):
        self.home = Path(self.stack.enter_context(tempfile.TemporaryDirectory()))
        return self

    def __exit__(self, *_):
        with self.stack:
            path = f"/api/v1/namespaces/{self.namespace}"
            if self.server.find(path):
                # A case that failed may have left what is of no namespace.
                self.user = OPERATOR
                for secret in self.server.list("secrets", "/api/v1", self.namespace, "owner=helm"):
                    release = secret["metadata"]["labels"]["name"]
                    self.attempt("uninstall", release, "--namespace", self.namespace)
                # Whether all of it can go is nothing a chart decides, and takes seconds.
                self.server.delete(path)

    def make_namespace(self, labels=None):
        about = {"name": self.namespace, "labels": labels or {}}
        self.server.post("/api/v1/namespaces", {"metadata": about})

    def attempt(self, *arguments):
        return subprocess.run(
            [self.program, *arguments],
            cwd=self.chart.parents[1],
            env={
                "PATH": os.environ["PATH"],
                "HOME": str(self.home),
                "KUBECONFIG": str(self.server.kubeconfig(self.user)),
            },
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            check=False,
        )

    def helm(self, *arguments):
        """What Helm prints. It must succeed, and it prints what it and the API server warn of to
        the other stream, which must stay empty."""
        done = self.attempt(*arguments)
        shown = f"helm {' '.join(arguments)}"
        if done.returncode:
            raise AssertionError(f"{shown}: exit code {done.returncode}: {done.stderr.strip()}")
        if done.stderr:
            raise AssertionError(f"{shown} warns: {done.stderr.strip()}")
        return done.stdout

    def install(self, *options, release="hyc"):
        return self.helm("install", release, self.folder, "--namespace", self.namespace, *options)

    def upgrade(self, *options, release="hyc"):
        return self.helm("upgrade", release, self.folder, "--namespace", self.namespace, *options)

    def expect_refused(self, options: list[str], *words: str) -> None:
        """That an upgrade with these options fails, and says these words."""
        done = self.attempt("upgrade", "hyc", self.folder, "--namespace", self.namespace, *options)
        said = done.returncode != 0 and all(word in done.stderr for word in words)
        expect(f"{options} is refused with {words} ({done.stderr.strip()})", said, True)

    def chart_of(self, release):
        """Unpacks the chart of a release, and returns its folder."""
        tree = subprocess.check_output(["git", "archive", release, "chart"], cwd=self.chart.parents[1])
        folder = self.home / release
        folder.mkdir(exist_ok=True)
        subprocess.run(["tar", "-x"], input=tree, cwd=folder, check=True)
        return str(folder / self.folder)

    def template(self, *options):
        options += ("--kube-version", self.server.version)
        return self.helm("template", "hyc", self.folder, "--namespace", self.namespace, *options)

    def uninstall(self, release="hyc"):
        return self.helm("uninstall", release, "--namespace", self.namespace)

    def find(self, path):
        return self.server.find(path.format(f"namespaces/{self.namespace}"))

    def stateful_set(self, name="hyc-hypercache"):
        return self.find(f"/apis/apps/v1/{{}}/statefulsets/{name}")

    def budget(self, name="hyc-hypercache"):
        return self.find(f"/apis/policy/v1/{{}}/poddisruptionbudgets/{name}")

    def service(self, name="hyc-hypercache"):
        return self.find(f"/api/v1/{{}}/services/{name}")

    def pods(self, selector=None):
        """The pods by name, of all that a selector selects."""
        labels = ",".join(f"{name}={value}" for name, value in (selector or {}).items())
        found = self.server.list("pods", "/api/v1", self.namespace, labels)
        return {pod["metadata"]["name"]: pod for pod in found}

    def objects(self):
        return self.server.objects(self.namespace)

    def settled(self, count, name="hyc-hypercache"):
        """The StatefulSet once its controller has seen it as it is and made all its pods."""

        def seen():
            found = self.stateful_set(name)
            status = found["status"]
            current = status.get("observedGeneration") == found["metadata"]["generation"]
            return current and status.get("replicas") == count and found

        try:
            return wait_for(f"{name} to have {count} pods", seen)
        except AssertionError as late:
            raise AssertionError(f"{late}: {self.refused_pods()}") from None

    def refused_pods(self):
        """What controllers were told when they could not make a pod."""
        events = self.server.list("events", "/api/v1", self.namespace)
        return [event["message"] for event in events if event["reason"] == "FailedCreate"]

    def expect_pods(self, count, name="hyc-hypercache"):
        """That the pods of the StatefulSet are there, each Guaranteed and waiting for a machine."""
        found = self.settled(count, name)
        names = {f"{name}-{ordinal}" for ordinal in range(count)}

        def listed():
            # The status still counts a pod that a rollout has deleted, and is about to make anew.
            pods = self.pods(found["spec"]["selector"]["matchLabels"])
            return [pods] if set(pods) == names else None

        [pods] = wait_for(f"the pods to be {sorted(names)}", listed)
        for pod in pods.values():
            about = pod["metadata"]["name"]
            expect(f"QoS class of {about}", pod["status"]["qosClass"], "Guaranteed")
            expect(f"phase of {about}", pod["status"]["phase"], "Pending")
            # Why a pod is pending would be told here; a scheduler and a kubelet would be next.
            expect(f"machine of {about}", pod["spec"].get("nodeName"), None)
        return pods

    def expect_budget(self, expected, desired, name="hyc-hypercache"):
        """That the controller counts so many pods, and wants so many healthy."""
        wanted = {"expectedPods": expected, "desiredHealthy": desired}

        def counted():
            found = self.budget(name)
            status = found.get("status", {})
            current = status.get("observedGeneration") == found["metadata"]["generation"]
            return current and status.get("expectedPods") == expected and status

        status = wait_for(f"the budget {name} to count {expected} pods", counted)
        expect(f"budget {name}", {field: status.get(field) for field in wanted}, wanted)

    def made(self, before):
        """What is there now and was not, but for what Kubernetes and Helm made of it themselves."""
        found = set()
        for (kind, namespace, name), item in self.objects().items():
            about = item["metadata"]
            ours = (kind, namespace, name) not in before and "ownerReferences" not in about
            recorded = item.get("type") == "helm.sh/release.v1"
            if ours and not recorded and kind not in DERIVED | {"Namespace"}:
                if (kind, name) not in OF_EVERY_NAMESPACE:
                    found.add((kind, name))
        return found

    def expect_made(self, before, expected):
        found = self.made(before)
        if found != expected:
            raise AssertionError(f"missing {expected - found}, unexpected {found - expected}")

    def expect_all_gone(self, before):
        """That, in the end, everything is as it was but for the namespace itself."""

        def left():
            return {
                (kind, name)
                for kind, namespace, name in self.objects()
                if (kind, namespace, name) not in before
                and (kind, name) not in OF_EVERY_NAMESPACE | {("Namespace", self.namespace)}
            }

        try:
            wait_for("nothing to be left", lambda: not left())
        except AssertionError as late:
            raise AssertionError(f"{late}: {left()}") from None


def expect_stayed(before, now):
    """That pods of these names are the same ones, as far as both have them."""
    for name in before.keys() & now.keys():
        identities = [pods[name]["metadata"]["uid"] for pods in (before, now)]
        expect(f"identity of {name}", identities[1], identities[0])
