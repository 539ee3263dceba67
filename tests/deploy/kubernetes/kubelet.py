"""Has the pods of a control plane run: containerd, kubelet with the static CPU manager, scheduler,
kube-proxy and CoreDNS, on the one machine there is."""

import json
import shutil
import socket
import struct
import subprocess

from controlplane import (
    FOLDER,
    HOST,
    KUBELET,
    MACHINE,
    OPERATOR,
    PROXY,
    SCHEDULER,
    await_answer,
    condition,
    wait_for,
)
from images import write_tools
from nodes import GUARD_S

# A shell with curl: for the sandboxes of pods, and for `helm test`.
TOOLS = "localhost/tools:v1"
PODS = "10.244.0.0/16"
CONTAINERD = f"""
version = 2
oom_score = 0
[plugins."io.containerd.grpc.v1.cri"]
  sandbox_image = "{TOOLS}"
  # Lowering a score takes CAP_SYS_RESOURCE, which root in a container lacks.
  restrict_oom_score_adj = true
  disable_apparmor = true
  [plugins."io.containerd.grpc.v1.cri".cni]
    bin_dir = "/usr/lib/cni"
    conf_dir = "{FOLDER}/cni"
"""
NETWORK = {
    "cniVersion": "1.0.0",
    "name": "pods",
    "plugins": [
        {
            "type": "bridge",
            "bridge": "pods",
            "isGateway": True,
            "hairpinMode": True,
            "ipam": {
                "type": "host-local",
                "ranges": [[{"subnet": PODS}]],
                "routes": [{"dst": "0.0.0.0/0"}],
            },
        }
    ],
}
# What a kubelet of a pool for nodes has (docs/kubernetes.md), and what this machine needs.
CONFIGURATION = {
    "apiVersion": "kubelet.config.k8s.io/v1beta1",
    "kind": "KubeletConfiguration",
    "cpuManagerPolicy": "static",
    # Less than a CPU, so that of two one is left for pods that share it.
    "kubeReserved": {"cpu": "100m", "memory": "1Gi"},
    "containerRuntimeEndpoint": "unix:///run/containerd/containerd.sock",
    "authentication": {"anonymous": {"enabled": True}, "webhook": {"enabled": False}},
    "authorization": {"mode": "AlwaysAllow"},
    "cgroupDriver": "cgroupfs",
    "failCgroupV1": False,
    "failSwapOn": False,
    "oomScoreAdj": 0,
    "clusterDNS": [HOST],
    "clusterDomain": "cluster.local",
    "resolvConf": "",
    # What else is on this machine is nothing that pods should go for.
    "evictionHard": {"memory.available": "100Mi", "nodefs.available": "1%", "imagefs.available": "1%"},
    "imageGCHighThresholdPercent": 100,
}
# The namespace whose names are not cached. In all others, the name of a pod that was replaced leads to
# its former address for up to DNS_TTL_S.
UNCACHED, DNS_TTL_S = "uncached", 30
NAMES = """
{zone}:53 {{
    bind {host}
    errors
    kubernetes cluster.local in-addr.arpa {{
        kubeconfig {kubeconfig} here
        ttl {ttl}
    }}
    {cache}
}}
"""


def import_image(archive):
    command = ["ctr", "--namespace=k8s.io", "images", "import", archive]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    if done.returncode:
        raise AssertionError(f"containerd does not take {archive}: {done.stderr.strip()}")


def run_pods(server):
    """Starts it all; it ends with the control plane."""
    start_containerd(server)
    start_dns(server)
    server.start(
        "kube-scheduler",
        f"--kubeconfig={server.kubeconfig(SCHEDULER)}",
        f"--bind-address={HOST}",
        "--cert-dir=scheduler",
        "--leader-elect=false",
    )
    server.start("kube-proxy", f"--config={write_proxy_configuration(server)}")
    (FOLDER / "kubelet.yaml").write_text(json.dumps(CONFIGURATION))
    check = server.start(
        "kubelet",
        "--config=kubelet.yaml",
        f"--kubeconfig={server.kubeconfig(KUBELET)}",
        f"--node-ip={HOST}",
        f"--hostname-override={MACHINE}",
    )

    def ready():
        check()
        found = server.find(f"/api/v1/nodes/{MACHINE}")
        return found and condition(found, "Ready")

    wait_for("the kubelet to be ready", ready)


def start_dns(server):
    common = {"host": HOST, "kubeconfig": server.kubeconfig(OPERATOR), "ttl": DNS_TTL_S}
    # That a name does not exist is cached for a second: the least that every CoreDNS can be told.
    cache = f"cache {DNS_TTL_S} {{\n denial 1024 1\n }}"
    (FOLDER / "Corefile").write_text(
        NAMES.format(zone=".", cache=cache, **common)
        + NAMES.format(zone=f"{UNCACHED}.svc.cluster.local", cache="", **common)
    )
    check = server.start("coredns", "-conf=Corefile")
    await_answer("CoreDNS to answer", check, lambda: ttl_of("kubernetes.default.svc.cluster.local"))


def ttl_of(name):
    """The seconds to live of a name's address, which a cache counts down; None for an unknown name."""
    labels = b"".join(bytes([len(label)]) + label.encode() for label in name.split("."))
    with socket.socket(type=socket.SOCK_DGRAM) as dns:
        dns.settimeout(GUARD_S)
        dns.connect((HOST, 53))
        # RFC 1035 section 4.1: one question, of type A and class IN.
        dns.send(struct.pack("!6H", 1, 0, 1, 0, 0, 0) + labels + struct.pack("!BHH", 0, 1, 1))
        answer = dns.recv(512)
    records = int.from_bytes(answer[6:8])
    return int.from_bytes(answer[-10:-6]) if records else None


def start_containerd(server):
    (FOLDER / "containerd.toml").write_text(CONTAINERD)
    (FOLDER / "cni").mkdir()
    (FOLDER / "cni" / "pods.conflist").write_text(json.dumps(NETWORK))
    check = server.start(shutil.which("containerd"), "--config=containerd.toml")

    def answers():
        done = subprocess.run(["ctr", "version"], capture_output=True, check=False)
        return done.returncode == 0

    await_answer("containerd to answer", check, answers)
    write_tools(FOLDER / "tools.tar", TOOLS)
    import_image(FOLDER / "tools.tar")


def write_proxy_configuration(server):
    path = FOLDER / "proxy.yaml"
    path.write_text(
        json.dumps(
            {
                "apiVersion": "kubeproxy.config.k8s.io/v1alpha1",
                "kind": "KubeProxyConfiguration",
                "mode": "nftables",
                # Else a pod on the same bridge would answer past the Service that was asked.
                "nftables": {"masqueradeAll": True},
                "hostnameOverride": MACHINE,
                "clientConnection": {"kubeconfig": str(server.kubeconfig(PROXY))},
                # Those of the kernel stay as they are.
                "conntrack": {
                    "maxPerCore": 0,
                    "min": 0,
                    "tcpEstablishedTimeout": "0s",
                    "tcpCloseWaitTimeout": "0s",
                },
                "oomScoreAdj": 0,
            }
        )
    )
    return path
