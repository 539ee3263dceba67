"""Installs the chart as an operator would, with each Helm, and looks at what comes of it: first at
the objects alone, then with pods that run (`pods`).

    check.py [--only PATTERN] PROGRAMS CHART NODE LAST

LAST is a folder with the last release: its chart/ and its binary. Prints a line for each case, and
ends with how many passed and failed.
"""

import argparse
import base64
import re
import secrets
import subprocess
import sys
import time
import traceback
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import autoscaling
import cluster_mode
import outcomes
import pods
import protection
import three_pods
import upgrades
from controlplane import NAMESPACED, ControlPlane, Refused, wait_for
from helm import RELEASES, RESTRICTED, Site, expect, expect_stayed
from kubelet import run_pods
from metrics import serve_metrics
from running import Running, provide_images

HELMS = ["helm3", "helm4"]
RBAC = "rbac.authorization.k8s.io"
# What the chart makes by default, as the contract of the chart names it for a release "hyc".
DEFAULT = {
    ("StatefulSet", "hyc-hypercache"),
    ("Service", "hyc-hypercache-headless"),
    ("Service", "hyc-hypercache"),
    ("Service", "hyc-hypercache-mgmt"),
    ("PodDisruptionBudget", "hyc-hypercache"),
    ("ServiceAccount", "hyc-hypercache"),
}
# Objects of the Prometheus Operator. The API server does not have them, so they are not installed.
MONITORING = {
    "serviceMonitor": "ServiceMonitor",
    "podMonitor": "PodMonitor",
    "prometheusRule": "PrometheusRule",
}
# Has `helm template` render as for an API server that has them.
WITH_OPERATOR = ("--api-versions", "monitoring.coreos.com/v1")
# Everything that adds objects or fields, but for what needs the Prometheus Operator.
OPTIONAL = [
    "networkPolicy.enabled=true",
    "networkPolicy.clients[0].podSelector.matchLabels.tier=web",
    "networkPolicy.monitoring[0].namespaceSelector.matchLabels.team=monitoring",
    "grafanaDashboard.enabled=true",
    "auth.peerToken.existingSecret=peers",
    "auth.policy.existingSecret=policy",
    "tls.client.existingSecret=client-tls",
    "tls.client.caKey=ca.crt",
    "tls.mgmt.existingSecret=mgmt-tls",
    "tls.peer.existingSecret=peer-tls",
    "auth.oidc.kubernetes=true,auth.oidc.issuer=https://kubernetes.default.svc,auth.oidc.audience=hyc",
    "commonLabels.owner=shop,commonAnnotations.owner=shop",
    "ioUring.enabled=true",
    "otlp.endpoint=http://collector.monitoring:4318",
    "service.client.type=LoadBalancer",
    "service.client.externalTrafficPolicy=Local",
    "service.client.trafficDistribution=PreferClose",
    "service.client.loadBalancerClass=example.com/internal",
    "service.client.loadBalancerSourceRanges={10.0.0.0/8}",
    "service.ipFamilyPolicy=PreferDualStack",
    "podLabels.team=cache",
    "podAnnotations.note=of-the-operator",
    "image.pullSecrets[0].name=registry",
]
CASES = []
# How many cases with pods run side by side.
AT_ONCE = 5


def case(function):
    """Has a function of a `Site` run once with each Helm; its docstring says what is tried."""
    CASES.append((function.__doc__.rstrip("."), function))
    return function


def manifests(stream):
    """The documents of a stream of manifests, with their apiVersion and kind."""
    for text in re.split(r"(?m)^---.*$", stream):
        kind = re.search(r"(?m)^kind: *(\S+)", text)
        if kind:
            yield re.search(r"(?m)^apiVersion: *(\S+)", text)[1], kind[1], text


def expect_strict(site, documents):
    """That the API server would make each of them, knows all their fields and warns of nothing."""
    for api, kind, text in documents:
        path = site.server.path_of(api, kind, site.namespace)
        query = "?dryRun=All&fieldValidation=Strict"
        _, warnings = site.server.ask("POST", path + query, text.encode(), "application/yaml")
        expect(f"warnings of {kind}", warnings, [])


def files_of_values(chart):
    return sorted(path for folder in ("ci", "examples") for path in (chart / folder).glob("*.yaml"))


def without_monitoring():
    return [word for name in MONITORING for word in ("--set", f"{name}.enabled=false")]


@case
def installs_by_default(site):
    """A default install makes six objects and five pods, and leaves nothing when uninstalled."""
    site.namespace = "hyc-prod"
    wait_for("the namespace of the other Helm to be gone", lambda: not site.find("/api/v1/{}"))
    before = site.objects()
    site.install("--create-namespace")
    site.expect_made(before, DEFAULT)
    site.expect_pods(5)
    site.expect_budget(5, 4)
    expect("type of the client Service", site.service()["spec"]["type"], "ClusterIP")
    site.uninstall()
    site.expect_all_gone(before)


@case
def is_admitted_where_pods_are_restricted(site):
    """Where Pod Security is restricted, all pods are admitted, and the test's pod would be."""
    site.make_namespace(RESTRICTED)
    site.install()
    site.expect_pods(5)
    hooks = list(manifests(site.helm("get", "hooks", "hyc", "--namespace", site.namespace)))
    expect("kinds of hooks", {kind for _, kind, _ in hooks}, {"Pod"})
    expect_strict(site, hooks)


@case
def has_no_unknown_fields(site):
    """With all that is optional, the API server knows every field, and makes the pods."""
    site.make_namespace(RESTRICTED)
    options = [word for value in OPTIONAL for word in ("--set", value)]
    documents = list(manifests(site.template(*options)))
    # The six, the NetworkPolicy, the dashboard and the pod of `helm test`.
    expect("number of objects", len(documents), len(DEFAULT) + 3)
    expect_strict(site, documents)
    site.install(*options)
    site.expect_pods(5)


@case
def sees_what_pod_security_refuses(site):
    """A pod that Pod Security refuses is warned of and not made."""
    site.make_namespace(RESTRICTED)
    context = "containerSecurityContext.allowPrivilegeEscalation=true"
    done = site.attempt(
        *["install", "hyc", site.folder, "--namespace", site.namespace, "--set", context]
    )
    expect("exit code", done.returncode, 0)
    expect("warned of", "allowPrivilegeEscalation != false" in done.stderr, True)

    wait_for("pods to be refused", site.refused_pods)
    expect("pods", site.pods(), {})


@case
def takes_an_inline_token(site):
    """With an inline token there is a seventh object, a Secret that holds it."""
    site.make_namespace(RESTRICTED)
    before = site.objects()
    token = base64.b64encode(secrets.token_bytes(32)).decode()
    site.install("--set", f"auth.token.value={token}")
    site.expect_made(before, DEFAULT | {("Secret", "hyc-hypercache-auth")})
    held = site.find("/api/v1/{}/secrets/hyc-hypercache-auth")["data"]
    holds = {key: base64.b64decode(value).decode() for key, value in held.items()}
    expect("what it holds", holds, {"token": token, "single": token})
    site.expect_pods(5)
    site.uninstall()
    site.expect_all_gone(before)


@case
def takes_a_secret_that_is_there(site):
    """With a Secret that is there no other is made, and it stays when uninstalled."""
    site.make_namespace(RESTRICTED)
    site.server.post(
        f"/api/v1/namespaces/{site.namespace}/secrets",
        {"metadata": {"name": "hyc-token"}, "stringData": {"token": "of-the-operator"}},
    )
    before = site.objects()
    site.install(
        "--set", "auth.token.existingSecret=hyc-token", "--set", "auth.token.existingSecretKey=token"
    )
    site.expect_made(before, DEFAULT)
    site.expect_pods(5)
    site.uninstall()
    site.expect_all_gone(before)
    expect("the Secret is there", site.find("/api/v1/{}/secrets/hyc-token") is not None, True)


@case
def takes_three_nodes(site):
    """Three nodes with two copies and a budget of two are what the budget counts."""
    site.make_namespace(RESTRICTED)
    before = site.objects()
    site.install(
        *["--set", "replicaCount=3", "--set", "cluster.replicationFactor=2"],
        *["--set", "podDisruptionBudget.minAvailable=2"],
    )
    site.expect_made(before, DEFAULT)
    site.expect_pods(3)
    site.expect_budget(3, 2)


@case
def takes_a_load_balancer(site):
    """A client Service of type LoadBalancer is one, and the other Services are not."""
    site.make_namespace(RESTRICTED)
    before = site.objects()
    site.install("--set", "service.client.type=LoadBalancer")
    site.expect_made(before, DEFAULT)
    for name, expected in [("", "LoadBalancer"), ("-mgmt", "ClusterIP"), ("-headless", "ClusterIP")]:
        found = site.service(f"hyc-hypercache{name}")["spec"]["type"]
        expect(f"type of hyc-hypercache{name}", found, expected)
    site.expect_pods(5)


@case
def keeps_two_releases_apart(site):
    """Two releases in one namespace have pods, Services and budgets of their own."""
    site.make_namespace(RESTRICTED)
    before = site.objects()
    # The name of the second begins as the first and contains that of the chart.
    releases = {"hyc": "hyc-hypercache", "hyc-hypercache-2": "hyc-hypercache-2"}
    for release in releases:
        site.install(release=release)
    for name in releases.values():
        own = set(site.expect_pods(5, name))
        site.expect_budget(5, 4, name)
        for service in (name, f"{name}-mgmt", f"{name}-headless"):
            selector = site.service(service)["spec"]["selector"]
            expect(f"pods of {service}", set(site.pods(selector)), own)
    for release in releases:
        site.uninstall(release)
    site.expect_all_gone(before)


@case
def scales_without_a_restart(site):
    """From five nodes to seven, five and three, the pods that stay are not made anew, also by the same upgrade again."""
    site.make_namespace(RESTRICTED)
    site.install()
    pods = site.expect_pods(5)
    revision = site.stateful_set()["status"]["updateRevision"]
    for count in (7, 5, 3, 3):
        site.upgrade("--set", f"replicaCount={count}")
        now = site.expect_pods(count)
        site.expect_budget(count, count - 1)
        found = site.stateful_set()["status"]["updateRevision"]
        expect(f"revision with {count} nodes", found, revision)
        expect_stayed(pods, now)
    # The seeds follow cluster.seedPods and a new image, but never in an upgrade that scales.
    for count, values, seeds in (
        (3, "cluster.seedPods=3", 3),
        (6, "cluster.seedPods=5", 3),
        (6, "cluster.seedPods=5", 5),
        (4, "cluster.seedPods=5", 5),
        (4, "image.tag=next", 4),
    ):
        site.upgrade("--set", f"replicaCount={count},{values}")
        variables = site.settled(count)["spec"]["template"]["spec"]["containers"][0]["env"]
        expect(f"seeds of {count} with {values}", [it["value"].count("@") for it in variables if it["name"] == "HYPERCACHE_SEEDS"], [seeds])


@case
def upgrades_and_rolls_back(site):
    """An upgrade of a node's setting has its pods made anew, and a rollback takes it back."""
    site.make_namespace(RESTRICTED)
    before = site.objects()
    site.install()
    site.expect_pods(5)
    first = site.stateful_set()["status"]["updateRevision"]
    site.upgrade("--set", "cluster.capacity=50000")
    second = site.settled(5)["status"]["updateRevision"]
    expect("another revision", second != first, True)
    site.helm("rollback", "hyc", "1", "--namespace", site.namespace)
    expect("revision rolled back to", site.settled(5)["status"]["updateRevision"], first)
    site.expect_made(before, DEFAULT)
    site.uninstall()
    site.expect_all_gone(before)


@case
def raises_the_memory_limit_beside_snapshots(site):
    """With snapshots, the memory limit of the last release can be raised, and then the volume size."""
    site.make_namespace(RESTRICTED)

    def sizes():
        spec = site.settled(5)["spec"]
        memory = spec["template"]["spec"]["containers"][0]["resources"]["limits"]["memory"]
        return memory, spec["volumeClaimTemplates"][0]["spec"]["resources"]["requests"]["storage"]

    values = "snapshots.enabled=true,resources.limits.memory=1.5Gi"
    site.helm("install", "hyc", site.chart_of(RELEASES[-1]), "--namespace", site.namespace, "--set", values)
    notes = site.upgrade("--reuse-values", "--set", "resources.limits.memory=4Gi")
    expect("memory and volume", sizes(), ("4Gi", "1536Mi"))
    expect("warned of", "raise snapshots.size" in notes, True)
    site.upgrade("--reuse-values", "--set", "snapshots.size=1.5Gi")

    larger = ("--reuse-values", "--set", "snapshots.size=4Gi")
    done = site.attempt("upgrade", "hyc", site.folder, "--namespace", site.namespace, *larger)
    expect(f"told what to do ({done.stderr.strip()})", "--cascade=orphan" in done.stderr, True)

    def claims():
        return {it["metadata"]["uid"] for it in site.server.list("persistentvolumeclaims", "/api/v1", site.namespace)}

    before = claims()
    site.server.delete(f"/apis/apps/v1/namespaces/{site.namespace}/statefulsets/hyc-hypercache?propagationPolicy=Orphan")
    wait_for("the StatefulSet to be gone", lambda: not site.stateful_set())
    site.upgrade(*larger)
    expect("memory and volume", sizes(), ("4Gi", "4Gi"))
    expect("claims", (len(before), claims()), (5, before))


@case
def leaves_user_ids_to_openshift(site):
    """Where the API of OpenShift is, pods name no user, unless that is turned off."""
    openshift = ("--api-versions", "security.openshift.io/v1")
    for options, count in [((), 2), (openshift, 0), ((*openshift, "--set", "openshift.adaptSecurityContext=disabled"), 2)]:
        expect(f"pods with a user for {options}", site.template(*options).count("runAsUser:"), count)


@case
def tells_what_is_next(site):
    """The notes name this release's own Service, namespace and pods, and can be had again."""
    site.make_namespace()
    printed = site.install()
    notes = site.helm("get", "notes", "hyc", "--namespace", site.namespace)
    notes = notes.removeprefix("NOTES:\n").strip()
    expect("printed by the install", notes in printed, True)
    for wanted in ("hyc-hypercache", site.namespace):
        expect(f"{wanted} in the notes", wanted in notes, True)
    expect("what was left open", re.findall(r"%!|<no value>|<nil>|map\[", notes), [])


def bind_role(site, kind, name):
    site.server.post(
        f"/apis/{RBAC}/v1/namespaces/{site.namespace}/rolebindings",
        {
            "metadata": {"name": NAMESPACED},
            "roleRef": {"apiGroup": RBAC, "kind": kind, "name": name},
            "subjects": [{"apiGroup": RBAC, "kind": "User", "name": NAMESPACED}],
        },
    )


@case
def needs_no_rights_to_config_maps_while_all_pods_are_seeds(site):
    """A role that was enough for the last release upgrades it, does so again, and rolls back."""
    site.make_namespace()
    resources = ["statefulsets", "services", "poddisruptionbudgets", "serviceaccounts", "secrets", "pods"]
    rule = {"apiGroups": ["*"], "resources": resources, "verbs": ["*"]}
    site.server.post(f"/apis/{RBAC}/v1/namespaces/{site.namespace}/roles", {"metadata": {"name": "installer"}, "rules": [rule]})
    bind_role(site, "Role", "installer")
    site.user = NAMESPACED
    for release, count in ("three", 3), ("five", 5):
        size = "--set", f"replicaCount={count}"
        site.helm("install", release, site.chart_of(RELEASES[-1]), "--namespace", site.namespace, *size)
        site.upgrade(*size, release=release)
        site.upgrade(*size, release=release)
        site.helm("rollback", release, "1", "--namespace", site.namespace)
        site.expect_pods(count, f"{release}-hypercache")


@case
def needs_no_rights_beyond_its_namespace(site):
    """Who administers the namespace, and nothing else, may install, upgrade and uninstall it."""
    site.make_namespace(RESTRICTED)
    bind_role(site, "ClusterRole", "admin")
    before = site.objects()
    site.user = NAMESPACED
    site.install("--set", "networkPolicy.enabled=true")
    site.upgrade("--set", "networkPolicy.enabled=true", "--set", "replicaCount=6")
    site.expect_made(before, DEFAULT | {("NetworkPolicy", "hyc-hypercache"), ("ConfigMap", "hyc-hypercache-members")})
    site.expect_pods(6)
    site.uninstall()
    site.expect_all_gone(before)


@case
def refuses_pods_that_are_not_guaranteed(site):
    """Values by which pods would not be Guaranteed are refused with what to set."""
    site.make_namespace()
    before = site.objects()
    for path, value in [
        ("resources.limits.cpu", "1500m"),
        ("resources.requests.cpu", "1"),
        ("resources.limits.memory", "null"),
    ]:
        done = site.attempt(
            *["install", "hyc", site.folder, "--namespace", site.namespace],
            *["--set", f"{path}={value}"],
        )
        expect(f"{path}={value} is refused", done.returncode != 0, True)
        said = all(word in done.stderr for word in (path, "cpuPinning.enabled=false"))
        expect(f"{path}={value} is told with what to set ({done.stderr.strip()})", said, True)
    site.expect_made(before, set())


@case
def asks_older_kubernetes_for_what_it_knows(site):
    """The sleep before SIGTERM is for Kubernetes that has it, and none older than 1.27 is taken."""
    for version, known in [("1.27.0", False), ("1.29.9", False), ("1.30.0", True), ("1.37.2", True)]:
        done = site.attempt("template", "hyc", site.folder, "--kube-version", version)
        expect(f"the chart renders for {version} ({done.stderr.strip()})", done.returncode, 0)
        expect(f"{version} is asked to sleep", "preStop:" in done.stdout, known)
    done = site.attempt("template", "hyc", site.folder, "--kube-version", "1.26.9")
    expect("1.26 is refused", done.returncode != 0 and "kubeVersion" in done.stderr, True)


@case
def prefers_the_zone_in_words_of_the_release_before(site):
    """The client Service asks for its zone in a way that a server knows while it emulates its last release."""
    for version, expected in [("1.30.0", []), ("1.31.0", ["PreferClose"]), ("1.34.3", ["PreferClose"]), ("1.35.0", ["PreferSameZone"])]:
        rendered = site.helm("template", "hyc", site.folder, "--kube-version", version)
        expect(f"trafficDistribution for {version}", re.findall(r"trafficDistribution: (\w+)", rendered), expected)


@case
def takes_shared_cpus_when_told(site):
    """Without pinning, requests below the limits are taken, and pods are Burstable."""
    site.make_namespace(RESTRICTED)
    site.install("--set", "cpuPinning.enabled=false", "--set", "resources.requests.cpu=1")
    site.settled(5)
    classes = {pod["status"]["qosClass"] for pod in site.pods().values()}
    expect("QoS classes", classes, {"Burstable"})


@case
def is_packaged_whole(site):
    """The packaged chart installs as the folder does, and lint has nothing to say."""
    site.make_namespace(RESTRICTED)
    before = site.objects()
    site.helm("lint", "--strict", site.folder)
    site.helm("package", site.folder, "--destination", str(site.home))
    (packed,) = site.home.glob("hypercache-*.tgz")
    site.helm("install", "hyc", str(packed), "--namespace", site.namespace)
    site.expect_made(before, DEFAULT)
    site.expect_pods(5)


@case
def has_monitoring_objects_that_the_operator_knows(site):
    """ServiceMonitor, PodMonitor and PrometheusRule have only fields that their types have."""
    common = ["--set", "auth.token.value=of-the-operator,tls.mgmt.existingSecret=mgmt-tls"]
    # One of the monitors at a time: both would have every pod scraped twice.
    for monitor in ("serviceMonitor", "podMonitor"):
        options = [f"{monitor}.enabled=true,{monitor}.interval=10s,{monitor}.labels.a=b"]
        options += [f"{monitor}.tlsConfig.serverName=hyc", "prometheusRule.enabled=true"]
        options = [word for option in options for word in ("--set", option)]
        expected = {f"{MONITORING[name]} hyc-hypercache" for name in (monitor, "prometheusRule")}
        expect("decoded", set(decoded(site, site.template(*common, *options, *WITH_OPERATOR))), expected)


def decoded(site, text):
    done = subprocess.run(
        [site.server.programs / "decode-monitoring"],
        input=text,
        capture_output=True,
        text=True,
        check=False,
    )
    if done.returncode:
        raise AssertionError(f"the operator's types do not have it: {done.stderr.strip()}")
    return done.stdout.splitlines()


def make_priority_class(server, name):
    path = "/apis/scheduling.k8s.io/v1/priorityclasses"
    if not server.find(f"{path}/{name}"):
        server.post(path, {"metadata": {"name": name}, "value": 1000})


def installs_with(values):
    def installs(site):
        site.make_namespace(RESTRICTED)
        named = ("--values", str(values))
        text = site.template(*named, *WITH_OPERATOR)
        decoded(site, text)
        # Pods of a class that is not there are refused; values name one that operators have.
        for name in set(re.findall(r"(?m)^ *priorityClassName: *(\S+)", text)):
            make_priority_class(site.server, name)
        before = site.objects()
        named += tuple(without_monitoring())
        expect_strict(site, manifests(site.template(*named)))
        site.install(*named)
        (name,) = (name for kind, name in site.made(before) if kind == "StatefulSet")
        found = site.settled(site.stateful_set(name)["spec"]["replicas"], name)
        revision = found["status"]["updateRevision"]
        site.upgrade(*named)
        found = site.settled(found["spec"]["replicas"], name)
        expect("revision after an upgrade to the same", found["status"]["updateRevision"], revision)
        site.uninstall()
        site.expect_all_gone(before)

    return installs


def takes_over_from_helm_3(site):
    """Helm 4 upgrades and uninstalls what Helm 3 installed."""
    site.make_namespace(RESTRICTED)
    before = site.objects()
    newer, site.program = site.program, site.program.with_name("helm3")
    site.install()
    pods = site.expect_pods(5)
    site.program = newer
    site.upgrade("--set", "replicaCount=6")
    now = site.expect_pods(6)
    expect_stayed(pods, now)
    site.uninstall()
    site.expect_all_gone(before)


def cases_of(helm, chart):
    yield from CASES
    of_helm_4 = autoscaling.CASES_OF_HELM_4 if helm == "helm4" else []
    for function in autoscaling.CASES + of_helm_4 + cluster_mode.WITHOUT_MACHINES + upgrades.WITHOUT_MACHINES + protection.CASES:
        yield function.__doc__.rstrip("."), function
    for values in files_of_values(chart):
        shown = f"{values.relative_to(chart)} installs, upgrades and uninstalls"
        yield shown, installs_with(values)
    if helm == "helm4":
        yield takes_over_from_helm_3.__doc__.rstrip("."), takes_over_from_helm_3


def passes(about, shown, site, case):
    """Runs a case, and prints how it went."""
    began, passed = time.monotonic(), False
    try:
        with site:
            told = case(site)
    except (AssertionError, Refused) as problem:
        shown = f"FAILED: {shown}: {problem}"
    except Exception:
        shown = f"FAILED: {shown}: {traceback.format_exc()}"
    else:
        passed, shown = True, f"passed: {shown}" + (f" ({told})" if told else "")
    print(f"{about}: {shown} [{time.monotonic() - began:.0f} s]\n", end="", flush=True)
    return passed


def check_objects(server, only, chart):
    for name in HELMS:
        helm = server.programs / name
        version = subprocess.check_output([helm, "version", "--short"], text=True).strip()
        print(f"kubernetes {server.version}, helm {version}", flush=True)
        for number, (shown, case) in enumerate(cases_of(name, chart)):
            if re.search(only, f"{name}: {shown}"):
                yield passes(name, shown, Site(server, helm, chart, f"{name}-{number}"), case)


def check_pods(server, only, chart, node, last):
    alone, together = (
        [case for case in cases if re.search(only, f"pods: {case.__doc__}")]
        for cases in (pods.ONE_AT_A_TIME + three_pods.ONE_AT_A_TIME + outcomes.ONE_AT_A_TIME + cluster_mode.ONE_AT_A_TIME, upgrades.SIDE_BY_SIDE + cluster_mode.SIDE_BY_SIDE + pods.SIDE_BY_SIDE)
    )
    if not alone + together:
        return
    wait_for("pods that never ran to be gone", lambda: not server.list("pods", "/api/v1"))
    run_pods(server)
    serve_metrics(server)
    provide_images(node, last)

    def run(case):
        site = Running(server, server.programs / HELMS[-1], chart, case.__name__.replace("_", "-"))
        site.last = last
        return passes("pods", case.__doc__.rstrip("."), site, case)

    yield from map(run, alone)
    with ThreadPoolExecutor(AT_ONCE) as pool:
        yield from pool.map(run, together)


def main(only, programs, chart, node, last):
    with ControlPlane(programs) as server:
        results = [*check_objects(server, only, chart), *check_pods(server, only, chart, node, last)]
    if not results:
        return f"no case matches {only!r}"
    print(f"{results.count(True)} passed, {results.count(False)} failed")
    return 0 if all(results) else 1


if __name__ == "__main__":
    parser = argparse.ArgumentParser(usage=__doc__)
    parser.add_argument("--only", default="")
    for argument in ("programs", "chart", "node", "last"):
        parser.add_argument(argument, type=Path)
    sys.exit(main(**vars(parser.parse_args())))
