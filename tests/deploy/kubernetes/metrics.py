"""The three APIs that a HorizontalPodAutoscaler reads, in place of the metrics server and the Prometheus
adapter. The figures are real: CPU time is the kubelet's, and the others come from the pods' own
metrics, as the queries in docs/reference/chart.md compute them."""

import contextlib
import http.client
import http.server
import json
import re
import socketserver
import ssl
import threading
import time
import urllib.parse

from controlplane import FOLDER, HOST, MACHINE, condition, wait_for
from running import manage, metrics_of

PORT, VERSION = 4443, "v1beta1"
BUSY = "hypercache_core_busy_ratio"
# The one resource of each API group, and its kind.
GROUPS = {
    "metrics.k8s.io": ("pods", "PodMetrics"),
    "external.metrics.k8s.io": ("hypercache_unsettled", "ExternalMetricValue"),
    "custom.metrics.k8s.io": (f"pods/{BUSY}", "MetricValue"),
}
# The first scrape of each pod: its time, and the seconds that a core had worked.
FIRST_SCRAPES = {}


def cpu_use(server, namespace):
    summary = server.get(f"/api/v1/nodes/{MACHINE}/proxy/stats/summary?only_cpu_and_memory=true")
    for pod in summary["pods"]:
        cpu = pod.get("cpu", {})
        if pod["podRef"]["namespace"] == namespace and "usageNanoCores" in cpu:
            yield {
                "metadata": {"name": pod["podRef"]["name"], "namespace": namespace},
                "timestamp": cpu["time"],
                "window": "10s",
                "containers": [{"name": "hypercache", "usage": {"cpu": f"{cpu['usageNanoCores']}n"}}],
            }


def unsettled(server, namespace):
    values = []
    for pod in server.list("pods", "/api/v1", namespace):
        # As in Prometheus, a pod that cannot be scraped has no series.
        with contextlib.suppress(OSError, http.client.HTTPException):
            if "podIP" in pod["status"]:
                found = metrics_of(pod)
                values.append(found["hypercache_dist_roster_changing"] + found["hypercache_dist_members_dead"])
    if values:
        yield {"metricName": "hypercache_unsettled", "value": str(min(max(values), 1))}


def busy_ratios(server, namespace):
    for pod in server.list("pods", "/api/v1", namespace):
        with contextlib.suppress(OSError, http.client.HTTPException):
            if condition(pod, "Ready"):
                cores = re.findall(r"(?m)^hypercache_core_busy_seconds_total\{.*\} (\S+)$", manage(pod, "/metrics"))
                now, worked = time.monotonic(), sum(map(float, cores)) / len(cores)
                then, before = FIRST_SCRAPES.setdefault(pod["metadata"]["uid"], (now, worked))
                if now > then:
                    about = {"kind": "Pod", "name": pod["metadata"]["name"], "namespace": namespace}
                    ratio = (worked - before) / (now - then)
                    yield {"describedObject": about, "metricName": BUSY, "value": f"{ratio * 1000:.0f}m"}


class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_GET(self):
        match urllib.parse.urlsplit(self.path).path.split("/")[1:]:
            case ["apis", group, _]:
                name, kind = GROUPS[group]
                resources = [{"name": name, "kind": kind, "namespaced": True, "verbs": ["get"]}]
                self.reply(apiVersion="v1", kind="APIResourceList", groupVersion=f"{group}/{VERSION}", resources=resources)
            case ["apis", group, _, "namespaces", namespace, *_, name]:
                measure = {"pods": cpu_use, "hypercache_unsettled": unsettled, BUSY: busy_ratios}[name]
                items = list(measure(self.server.kubernetes, namespace))
                self.reply(apiVersion=f"{group}/{VERSION}", kind=f"{GROUPS[group][1]}List", items=items)
            case _:
                self.send_error(http.client.NOT_FOUND)

    def reply(self, **fields):
        body = json.dumps(fields).encode()
        self.send_response(http.client.OK)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def handle(self):
        # The API server drops connections that it no longer needs.
        with contextlib.suppress(ConnectionError, ssl.SSLError):
            super().handle()

    def log_message(self, *_):
        pass


def serve_metrics(server):
    """Serves the APIs until this process ends, and registers them with the API server."""
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(FOLDER / "tls.crt", FOLDER / "tls.key")
    listener = socketserver.ThreadingTCPServer((HOST, PORT), Handler)
    listener.socket = tls.wrap_socket(listener.socket, server_side=True)
    listener.kubernetes, listener.daemon_threads = server, True
    threading.Thread(target=listener.serve_forever, daemon=True).start()

    service = {"name": "metrics", "namespace": "kube-system"}
    spec = {"type": "ExternalName", "externalName": HOST}
    server.post("/api/v1/namespaces/kube-system/services", {"metadata": service, "spec": spec})
    path = "/apis/apiregistration.k8s.io/v1/apiservices"
    for group in GROUPS:
        spec = {
            "group": group,
            "version": VERSION,
            "service": service | {"port": PORT},
            "insecureSkipTLSVerify": True,
            "groupPriorityMinimum": 100,
            "versionPriority": 100,
        }
        server.post(path, {"metadata": {"name": f"{VERSION}.{group}"}, "spec": spec})
    wait_for(
        "the metrics APIs to be available",
        lambda: all(condition(api, "Available") for api in server.get(path)["items"]),
    )
