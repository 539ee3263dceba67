"""Installs the manual's trial with an image of the Dockerfile, and uses it.

    trial.py PROGRAMS ARCHIVE REVISION
"""

import contextlib
import subprocess
import sys
from pathlib import Path

import pages
import redis
from check import passes
from cluster_mode import restart_under_load, seed_of
from controlplane import ControlPlane
from helm import expect
from kubelet import import_image, run_pods
from load import Client
from pods import expect_flamegraph
from running import TOKEN, Running, container_of

CHART = pages.ROOT / "chart/hypercache"
VALUES = [f"--values={CHART}/examples/trial.yaml", "--set=ports.redis=6379,ports.redisCluster=7000"]
PODS = 3


def execute(site: Running, *arguments: str) -> str:
    """Runs the image's program in the first pod, as `kubectl exec` does."""
    container = container_of(site.pod(0))["containerID"].rpartition("/")[2]
    command = ["ctr", "--namespace=k8s.io", "tasks", "exec", "--exec-id=trial", container, "/hypercache", *arguments]
    return subprocess.check_output(command, stdin=subprocess.DEVNULL, text=True)


def answers(client: redis.Redis) -> bool:
    with contextlib.suppress(redis.ConnectionError):
        return client.ping()
    return False


def serves(site: Running, revision: str) -> str:
    # No value names the image, so its tag must be the chart's default. Pods find each other through the static glibc's resolver.
    site.helm("install", "hyc", site.folder, *VALUES, "--namespace", site.namespace, "--create-namespace", "--wait")
    site.await_size(PODS)
    version = execute(site, "--version").strip()
    expect(f"{version} names {revision}", revision[:12] in version, True)
    execute(site, "health")
    execute(site, "status")

    host = seed_of(site)
    plain = redis.Redis(host, 6379)
    site.wait("kube-proxy to learn of the pods", lambda: answers(plain))
    cluster = redis.RedisCluster(host, 7000)
    plain.set("greeting", "hello")
    expect("what a cluster client reads", cluster.get("greeting"), b"hello")
    expect("what HTTP reads", Client(host, 8080, TOKEN).ask("GET", "/v1/cache/greeting")[2], b"hello")
    # These depend on how the binary is linked: C++ exceptions, Luau's replaced functions, and the symbol table.
    expect("an error that a script caught", plain.eval("return select(2, pcall(error, 'caught', 0))", 0), b"caught")
    expect("a number that a script printed", plain.eval("return tostring(1/3)", 0), b"0.33333333333333")
    expect_flamegraph(site)

    steps = restart_under_load(site, [plain, cluster], PODS)
    expect("the value after a rolling restart", plain.get("greeting"), b"hello")
    expect("restarts of containers", {container_of(pod)["restartCount"] for pod in site.pods().values()}, {0})
    return f"{version}; {len(steps)} reads and writes in a rolling restart"


def main(programs: str, archive: str, revision: str) -> int:
    with ControlPlane(programs) as server:
        run_pods(server)
        import_image(archive)
        site = Running(server, Path(programs, "helm"), CHART, "trial")
        return 0 if passes("image", "The trial serves stock clients", site, lambda it: serves(it, revision)) else 1


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
