"""The chart, rendered by real Helm: what is in it, what it refuses, and that the node takes it.

    HELM=… NODE=… python -m unittest check
"""

import json
import os
import pathlib
import re
import shlex
import subprocess
import tempfile
import unittest

import trustme

import helm
import nodes
import pages
import pod
import readme
import schemas
from helm import CHART, Refused, template

NODE = os.environ["NODE"]
EXAMPLES = sorted((CHART / "examples").glob("*.yaml"))
TOKEN = ["--set", "auth.token.value=bXktdG9rZW4/+w=="]
TLS = [
    "--set", "tls.client.existingSecret=client-tls,tls.client.caKey=ca.crt",
    "--set", "tls.mgmt.existingSecret=mgmt-tls,tls.mgmt.caKey=ca.crt",
    "--set", "tls.peer.existingSecret=peer-tls",
]

# Every option, and what users have in their values files already.
SCENARIOS = {
    "defaults": [],
    "an inline token": TOKEN,
    "a token of one's own": ["--set", "auth.token.existingSecret=hyc-token",
                             "--set", "auth.token.existingSecretKey=token"],
    "three nodes, two copies": ["--set", "replicaCount=3", "--set", "cluster.replicationFactor=2",
                                "--set", "podDisruptionBudget.minAvailable=2"],
    "a load balancer": ["--set", "service.client.type=LoadBalancer",
                        "--set", "service.client.advertiseAddress=$(HYPERCACHE_NODE_ID).hyc.example:80"],
    "one node": ["--set", "replicaCount=1"],
    "the token as a variable": [*TOKEN, "--set", "auth.token.from=environment"],
    "a token that is not required yet": [*TOKEN, "--set", "auth.mode=accept"],
    "TLS": TLS,
    "a name for peers": [*TLS, "--set", "tls.peer.mode=prefer,tls.peer.serverName=peers.hyc"],
    "certificates that clients may show": [*TLS, "--set", "tls.client.clientAuth=request"],
    "a policy and a token of peers": ["--set", "auth.policy.existingSecret=hyc-policy",
                                      "--set", "auth.peerToken.existingSecret=hyc-peers"],
    "an issuer in the same network": ["--set", "auth.oidc.issuer=http://keycloak:8080/realms/main",
                                      "--set", "auth.oidc.allowHttp=true,auth.oidc.audience=hyc",
                                      "--set", "auth.peerToken.existingSecret=hyc-peers"],
    "an issuer in the pod": ["--set", "auth.oidc.issuer=http://localhost:8080,auth.oidc.audience=hyc",
                             "--set", "auth.peerToken.existingSecret=hyc-peers"],
    "hints that live long": ["--set", "cluster.hintTTL=10m,cluster.logLevel=INFO"],
    "an issuer of identities": ["--set", "auth.oidc.issuer=https://id.example",
                                "--set", "auth.oidc.audience=hyc",
                                "--set", "auth.peerToken.existingSecret=hyc-peers"],
    "a policy alone": ["--set", "auth.policy.existingSecret=hyc-policy",
                       "--set", "tls.peer.existingSecret=peer-tls",
                       "--set", "podMonitor.enabled=true,podMonitor.authorization.credentials.name=m",
                       "--set", "tests.token.existingSecret=hyc-tester"],
    "service accounts": ["--set", "auth.oidc.kubernetes=true,auth.policy.existingSecret=hyc-policy",
                         "--set", "auth.oidc.issuer=https://kubernetes.default.svc,auth.oidc.audience=hyc",
                         "--set", "auth.peerToken.existingSecret=hyc-peers"],
    "what platforms set": [*TOKEN, "--set", "global.imageRegistry=mirror.example,global.imagePullSecrets={pull}",
                           "--set", "commonLabels.team=shop,commonAnnotations.owner=shop",
                           "--set", "openshift.adaptSecurityContext=force,snapshots.enabled=true,snapshots.size=9Gi"],
    "two tokens": ["--set", "auth.token.value=bmV3\nb2xk\n", "--set", "serviceMonitor.enabled=true"],
    "an image by digest": ["--set", f"image.digest=sha256:{'a' * 64}", "--set", "image.tag=v1-"],
    "what is nothing": ["--set", "podLabels=null,podAnnotations=null,podSecurityContext=null",
                        "--set", "containerSecurityContext=null,affinity=null,tolerations=null",
                        "--set", "nodeSelector=null,settings=null,extraEnv=null,extraVolumes=null",
                        "--set", "auth.token.value=null,nameOverride=null,topologySpreadConstraints=null",
                        "--set", "service.client.annotations=null,serviceAccount.annotations=null"],
    "a share of the machine": ["--set", "cpuPinning.enabled=false,resources.limits.memory=null",
                               "--set", "cluster.memoryShare=40"],
    "all monitoring": [*TOKEN, *TLS, "--set", "serviceMonitor.enabled=true",
                       "--set", "prometheusRule.enabled=true,grafanaDashboard.enabled=true",
                       "--set", "serviceMonitor.interval=10s,serviceMonitor.tlsConfig.serverName=hyc",
                       "--set", "otlp.endpoint=http://collector:4318"],
    "a network policy": ["--set", "networkPolicy.enabled=true",
                         "--set-json", 'networkPolicy.clients=[{"podSelector":{}}]',
                         "--set-json", 'networkPolicy.monitoring=[{"namespaceSelector":{}}]'],
    "io_uring": ["--set", "ioUring.enabled=true"],
    "snapshots": ["--set", "snapshots.enabled=true,snapshots.storageClassName=fast"],
    "exclusive CPUs": ["--set", "cpuPinning.requireExclusive=true,resources.limits.cpu=4"],
    "shared CPUs": ["--set", "cpuPinning.enabled=false,resources.limits.cpu=null",
                    "--set", "resources.limits.memory=null,resources.requests.cpu=100m"],
    "other settings": ["--set", "settings.HYPERCACHE_EVICTION=sieve",
                       "--set", "settings.HYPERCACHE_CONNECTIONS=1000000"],
    "dual stack": ["--set", "service.ipFamilyPolicy=RequireDualStack",
                   "--set", "service.ipFamilies={IPv6,IPv4}"],
    "another domain": ["--set", "clusterDomain=k8s.example", "--set", "nameOverride=cache"],
    "every protocol": ["--set", "ports.redis=6379,ports.memcached=11211,networkPolicy.enabled=true"],
    "cluster mode": ["--set", "redisCluster.enabled=true,networkPolicy.enabled=true"],
    "cluster mode with TLS": [*TLS, "--set", "redisCluster.enabled=true,ports.redis=6379,ports.redisCluster=6380"],
    "one shard": ["--set", "ports.redisCluster=7000"],
    "pods by work": ["--set", "autoscaling.enabled=true,autoscaling.busyMetric=hypercache_core_busy_ratio"],
    "every port moved": ["--set", "ports.api=9000,ports.mgmt=9001,ports.dist=9002",
                         "--set", "service.client.port=80,service.mgmt.port=81"],
    "a node port": ["--set", "service.client.type=NodePort,service.client.nodePort=30080",
                    "--set", "service.mgmt.type=NodePort,service.mgmt.nodePort=30081",
                    "--set", "service.client.externalTrafficPolicy=Local"],
    "pods that may be away": ["--set", "podDisruptionBudget.maxUnavailable=1"],
    "a percentage that stays": ["--set", "podDisruptionBudget.minAvailable=60%"],
    "pods by load": ["--set", "autoscaling.enabled=true", "--set-json",
                     'autoscaling.metrics=[{"type":"External","external":{"metric":{"name":"hypercache_unsettled"},'
                     '"target":{"type":"Value","value":"1"}}}]'],
    "no zones": ["--set", "cluster.zoneLabel=,service.client.trafficDistribution="],
    "no budget": ["--set", "podDisruptionBudget.enabled=false"],
    "long goodbyes": ["--set", "terminationGracePeriodSeconds=300,preStopSleepSeconds=0"],
    "sentinel": ["--set", "ports.redis=6379,sentinel.names={shop,harbor},sentinel.anonymous=true,sentinel.localZone=true"],
    "volumes besides": ["--set-json", 'extraVolumes=[{"name":"ca","configMap":{"name":"ca"}}]',
                        "--set-json", 'extraEnv=[{"name":"OTEL_SDK_DISABLED","value":"true"}]'],
    "what values files have": [
        "--set", "replicaCount=7,image.repository=r.example/hyc,image.tag=v9,image.pullPolicy=Always",
        "--set-json", 'image.pullSecrets=[{"name":"pull"}]',
        "--set", "serviceAccount.create=false,serviceAccount.name=mine",
        "--set", "serviceAccount.annotations.a=b",
        "--set", "ports.api=8080,ports.mgmt=8081,ports.dist=7946",
        "--set", "cluster.replicationFactor=3,cluster.capacity=2000000,cluster.heartbeat=500ms",
        "--set", "cluster.indirectProbeK=0,cluster.hintTTL=1m,cluster.hintReplay=100ms",
        "--set", "cluster.rebalanceInterval=1s,cluster.logLevel=debug",
        "--set", "service.client.annotations.a=b,service.mgmt.type=LoadBalancer",
        "--set", "service.mgmt.annotations.a=b,service.mgmt.port=8081",
        "--set", "resources.limits.cpu=4,resources.limits.memory=8Gi",
        "--set", "resources.requests.cpu=4000m,resources.requests.memory=8192Mi",
        *(argument for probe in ("liveness", "readiness") for argument in (
            "--set", f"probes.{probe}.initialDelaySeconds=1,probes.{probe}.periodSeconds=3",
            "--set", f"probes.{probe}.timeoutSeconds=4,probes.{probe}.failureThreshold=5")),
        "--set", "podDisruptionBudget.enabled=true,podDisruptionBudget.minAvailable=5",
        "--set-json", 'affinity={"nodeAffinity":{}}', "--set", "nodeSelector.pool=hyc",
        "--set-json", 'tolerations=[{"key":"hyc","operator":"Exists"}]',
        "--set-json", 'topologySpreadConstraints=[{"topologyKey":"zone","maxSkew":1,'
                      '"whenUnsatisfiable":"DoNotSchedule"}]',
        "--set", "podAnnotations.a=b,podLabels.team=shop,podSecurityContext.runAsUser=1000",
        "--set", "containerSecurityContext.readOnlyRootFilesystem=true",
        "--set", "terminationGracePeriodSeconds=60,priorityClassName=high",
    ],
} | {f"examples/{example.name}": ["--values", str(example)] for example in EXAMPLES}

# What must not render, and what the refusal must say: the value, and what to set.
REFUSED = {
    "resources.limits.cpu=500m": ["resources.limits.cpu=500m", "whole number"],
    "resources.limits.cpu=1500m": ["resources.limits.cpu=1500m", "whole number"],
    "resources.limits.cpu=2.5": ["resources.limits.cpu=2.5", "whole number"],
    "resources.limits.cpu=0": ["cpu"],
    "resources.limits.cpu=null": ["resources.limits.cpu is not set", "cpuPinning.enabled=false"],
    "resources.limits.memory=null": ["resources.limits.memory is not set", "4Gi"],
    "resources.limits.memory=1Mi": ["resources.limits.memory=1Mi", "64Mi"],
    "resources.requests.cpu=1": ["resources.requests.cpu=1", "resources.limits.cpu=2", "same"],
    "resources.requests.memory=1Gi": ["resources.requests.memory=1Gi", "limits.memory=2Gi", "same"],
    "cpuPinning.enabled=false,cpuPinning.requireExclusive=true": ["cpuPinning.enabled=true"],
    "podDisruptionBudget.minAvailable=5": ["minAvailable=5 of 5 pods", "set at most 4"],
    "podDisruptionBudget.minAvailable=100%": ["minAvailable=100% of 5 pods", "set at most 4"],
    "podDisruptionBudget.minAvailable=81%": ["minAvailable=81% of 5 pods", "set at most 4"],
    "replicaCount=3,podDisruptionBudget.minAvailable=4": ["minAvailable=4 of 3 pods", "at most 2"],
    "autoscaling.enabled=true,autoscaling.maxReplicas=4": ["maxReplicas=4", "replicaCount=5"],
    "cluster.zoneLabel=a zone": ["zoneLabel", "pattern"],
    "podDisruptionBudget.maxUnavailable=0": ["maxUnavailable=0", "at least 1"],
    "podDisruptionBudget.maxUnavailable=0%": ["maxUnavailable=0%", "at least 1"],
    "podDisruptionBudget.maxUnavailable=1,podDisruptionBudget.minAvailable=1": ["one of them"],
    "terminationGracePeriodSeconds=15": ["terminationGracePeriodSeconds=15", "at least 20"],
    "auth.token.value=two words": ["auth.token.value", "without spaces"],
    "auth.oidc.issuer=https://id.example": ["auth.oidc.audience", "both or neither"],
    "auth.oidc.issuer=http://id.example,auth.oidc.audience=a": ["http://id.example", "allowHttp=true"],
    "auth.token.value=x,auth.policy.existingSecret=p": ["cannot be used together", "auth.peerToken"],
    "auth.oidc.kubernetes=true": ["auth.oidc.issuer", "auth.policy.existingSecret"],
    "image.registry=https://mirror.example": ["registry", "pattern"],
    "cluster.heartbeat=0.5ms": ["cluster.heartbeat=0.5ms", "1ms to 24h"],
    "cluster.rebalanceInterval=24h1ms": ["cluster.rebalanceInterval=24h1ms", "1ms to 24h"],
    "cluster.hintTTL=5m,settings.HYPERCACHE_TOMBSTONE_TTL=300s": ["HYPERCACHE_TOMBSTONE_TTL=300s", "hintTTL=5m"],
    "auth.policy.existingSecret=hyc-policy": ["auth.peerToken.existingSecret", "tls.peer"],
    "auth.token.value=a\nb,auth.token.from=environment": ["several tokens", "auth.token.from=file"],
    "ports.dist=8080": ["ports.dist=8080", "own"],
    "ports.redis=8080": ["ports.redis=8080", "own"],
    "ports.redis=6379,service.client.port=6379": ["service.client.port=6379", "ports.redis=6379"],
    "ports.redisCluster=8081": ["ports.mgmt=8081", "ports.redisCluster=8081"],
    "redisCluster.enabled=true,ports.redis=7000": ["ports.redis=7000", "ports.redisCluster=7000"],
    "redisCluster.enabled=true,ports.redisCluster=7944": ["ports.dist=7946", "a core's port after ports.redisCluster=7944"],
    "redisCluster.enabled=true,ports.redisCluster=65534": ["2 cores", "at most 65533"],
    "redisCluster.enabled=true,cpuPinning.enabled=false,resources.limits.cpu=null": ["settings.HYPERCACHE_CORES"],
    "redisCluster.enabled=true,settings.HYPERCACHE_REDIS_ADVERTISE_HOST=hyc.example": ["$(HYPERCACHE_NODE_ID)"],
    "sentinel.anonymous=true": ["ports.redis=6379"],
    "redisCluster.localZone=true": ["redisCluster.enabled=true"],
    "extraEnv[0].name=HYPERCACHE_PLACEMENT,extraEnv[0].value=slots": ["set redisCluster.enabled"],
    "extraEnv[0].name=HYPERCACHE_REDIS_CLUSTER_ADDR,extraEnv[0].value=:7000": ["set ports.redisCluster"],
    "extraEnv[0].name=HYPERCACHE_REDIS_ADDR,extraEnv[0].value=:6379": ["no port in the Service", "set ports.redis"],
    "extraEnv[0].name=HYPERCACHE_MEMCACHED_ADDR,extraEnv[0].valueFrom.configMapKeyRef.key=a": ["set ports.memcached"],
    "auth.password=x,service.port=6379": ["auth.password, set auth.token.value", "service.port, set service.client.port"],
    "autoscaling.enabled=true,settings.HYPERCACHE_BUSY_POLL=auto": ["BUSY_POLL=auto", "autoscaling.busyMetric"],
    "autoscaling.enabled=true,settings.HYPERCACHE_BUSY_POLL=0.5ms": ["BUSY_POLL=0.5ms", "autoscaling.busyMetric"],
    "autoscaling.enabled=true,extraEnv[0].name=HYPERCACHE_BUSY_POLL,extraEnv[0].value=1ms": ["HYPERCACHE_BUSY_POLL"],
    "service.client.nodePort=30080": ["service.client.nodePort", "service.client.type"],
    "service.mgmt.loadBalancerSourceRanges={10.0.0.0/8}": ["service.mgmt.type=LoadBalancer"],
    "service.mgmt.nodePort=30080": ["service.mgmt.nodePort", "service.mgmt.type"],
    "service.client.type=NodePort,service.client.loadBalancerClass=x": ["type=LoadBalancer"],
    "serviceMonitor.enabled=true,podMonitor.enabled=true": ["twice", "one of them"],
    "auth.token.value=x,extraVolumes[0].name=token": ["extraVolumes has token", "another name"],
    "snapshots.enabled=true,cpuPinning.enabled=false,resources.limits.memory=null": ["resources.limits.memory"],
    "resources.limits.cpu=2.0005": ["resources.limits.cpu=2.0005", "whole number"],
    "resources.limits.memory=64Mi,cluster.memoryShare=10": ["memoryShare=10", "16Mi"],
    "resources.limits.memory=64Mi,resources.limits.cpu=45": ["memoryShare=70", "1Mi for each core"],
    "extraEnv[0].name=HYPERCACHE_LOG_LEVEL,extraEnv[0].value=debug": ["HYPERCACHE_LOG_LEVEL", "settings"],
    "extraEnv[0].name=POD_NAMESPACE,extraEnv[0].value=other": ["POD_NAMESPACE", "already sets"],
    # By the schema.
    "allowRemoval={auth}": ["allowRemoval", "one of"],
    "pods=5": ["pods", "not allowed"],
    "auth.passwords=x": ["passwords", "not allowed"],
    "cluster.replication=3": ["replication", "not allowed"],
    "resources.limit.cpu=2": ["limit", "not allowed"],
    "replicaCount=five": ["replicaCount", "integer"],
    "replicaCount=0": ["replicaCount", "minimum"],
    "cluster.heartbeat=1": ["heartbeat"],
    "cluster.heartbeat=soon": ["heartbeat", "pattern"],
    "cluster.logLevel=trace": ["logLevel", "one of"],
    "cluster.memoryShare=95": ["memoryShare", "maximum"],
    "ports.api=70000": ["ports", "maximum"],
    "service.client.type=ExternalName": ["type", "one of"],
    "service.client.advertiseAddress=hyc.example": ["advertiseAddress", "pattern"],
    "service.client.advertiseAddress=hyc.example:0": ["advertiseAddress", "pattern"],
    "settings.HYPERCACHE_EVICTON=lfu": ["HYPERCACHE_EVICTON"],
    "settings.HYPERCACHE_PLACEMENT=slots": ["HYPERCACHE_PLACEMENT"],
    "settings.HYPERCACHE_SEEDS=a:1": ["HYPERCACHE_SEEDS"],
    "auth.token.existingSecret=No Name": ["existingSecret", "pattern"],
    "resources.limits.memory=4GB": ["memory"],
    "auth.token.from=nowhere": ["from", "one of"],
    "podDisruptionBudget.maxUnavailable=500%": ["maxUnavailable"],
    "nameOverride=a.b": ["nameOverride", "pattern"],
    "ioUring.localhostProfile=/etc/x.json": ["localhostProfile", "pattern"],
    "auth.oidc.issuer=id.example": ["issuer", "pattern"],
    "tls.peer.serverName=two words": ["serverName", "pattern"],
    "cluster.heartbeat=10ns": ["heartbeat", "pattern"],
    "extraEnv[0].name=A,extraEnv[0].value=1": ["value", "string"],
    "topologySpreadConstraints[0].topologyKey=zone": ["maxSkew"],
    "image.digest=latest": ["digest", "pattern"],
    # What is nulled is gone.
    "tls=null": ["tls"],
    "probes.readiness=null": ["readiness"],
    "cluster.heartbeat=null": ["heartbeat"],
    "replicaCount=null": ["replicaCount"],
}

# Settings that no value may set: these go by a Secret, and kubelets have no certificate to show.
NO_VALUES = {
    "HYPERCACHE_AUTH_TOKEN", "HYPERCACHE_PEER_TOKEN", "HYPERCACHE_MGMT_TLS_CLIENT_AUTH",
}
# Settings that the node takes without effect, and that reused values may have.
RETIRED_SETTINGS = {"HYPERCACHE_DRAIN_WRITES", "HYPERCACHE_TOURS", "HYPERCACHE_REFUSE_UNKEPT_LOCKS", "HYPERCACHE_SCRIPT_ORDER"}


def settings():
    """Every setting of the node with its default, as its help gives them."""
    text = subprocess.run([NODE, "--help"], capture_output=True, text=True, check=True).stdout
    found = re.findall(r"^  --\S+, (HYPERCACHE_\w+)\n.*\n.*; default (.*)$", text, re.MULTILINE)
    assert len(found) > 50, text
    return {name: "" if default == "empty" else default for name, default in found}


def bounds(schema, path=""):
    """Every value that has bounds or a list of what it may be, at each of them."""
    definitions = readme.schema()["definitions"]
    for key, inner in schema.get("properties", {}).items():
        inner = definitions.get(inner.get("$ref", "").rpartition("/")[2], inner)
        yield from bounds(inner, f"{path}{key}.")
        ends = [inner[it] for it in ("minimum", "maximum") if it in inner] + inner.get("enum", [])
        if inner == definitions["interval"]:
            ends = [0, "1ms", "24h"]
        elif inner.get("type") == "boolean":
            ends = [False, True]
        yield from (f"{path}{key}={json.dumps(end)}" for end in ends)


def refusal_to_start(variables):
    """Starts a node with these variables, on free ports: what it says if it does not serve."""
    checked = subprocess.run([NODE, "--check-config"], env=variables, capture_output=True, text=True)
    if checked.returncode:
        return checked.stderr
    free = {name: value.rpartition(":")[0] + ":0" for name, value in variables.items() if name.endswith("_ADDR")}
    # As many cores as the pod has, wherever this runs, and the line that is waited for.
    ours = free | {"HYPERCACHE_CORES": variables["HYPERCACHE_CPU_LIMIT"], "HYPERCACHE_LOG_LEVEL": "info"}
    with subprocess.Popen([NODE], env=variables | ours, stdin=subprocess.DEVNULL, stderr=subprocess.PIPE,
                          text=True, preexec_fn=nodes.dies_with_us) as node:
        said = []
        for line in node.stderr:
            said.append(line)
            if '"message":"serving"' in line:
                said.clear()
                break
        node.kill()
    return "".join(said)


def certificates():
    """A Secret of type kubernetes.io/tls with authorities."""
    authority = trustme.CA()
    issued = authority.issue_cert("localhost")
    return {
        "tls.crt": b"".join(it.bytes() for it in issued.cert_chain_pems),
        "tls.key": issued.private_key_pem.bytes(),
        "ca.crt": authority.cert_pem.bytes(),
    }


def selectors(rendered):
    """Every selector of pods in a release, with what has it."""
    stateful = rendered.one("StatefulSet")
    yield "StatefulSet", stateful["spec"]["selector"]["matchLabels"]
    for it in rendered.all("Service"):
        yield f"Service {it['metadata']['name']}", it["spec"]["selector"]
    for it in rendered.all("PodDisruptionBudget"):
        yield "PodDisruptionBudget", it["spec"]["selector"]["matchLabels"]
    for it in rendered.all("NetworkPolicy"):
        yield "NetworkPolicy", it["spec"]["podSelector"]["matchLabels"]
    for it in rendered.all("PodMonitor"):
        yield "PodMonitor", it["spec"]["selector"]["matchLabels"]
    for it in rendered.pod["topologySpreadConstraints"]:
        yield "topologySpreadConstraints", it["labelSelector"]["matchLabels"]


def pod_labels(rendered):
    return rendered.one("StatefulSet")["spec"]["template"]["metadata"]["labels"]


def selects(selector, labels):
    return selector.items() <= labels.items()


class Chart(unittest.TestCase):
    maxDiff = None

    @classmethod
    def setUpClass(cls):
        cls.rendered = {name: template(arguments) for name, arguments in SCENARIOS.items()}
        cls.defaults = cls.rendered["defaults"]

    def each(self):
        """Every scenario; a failure names the one it is of."""
        for self.scenario, rendered in self.rendered.items():
            yield rendered
        del self.scenario

    def _formatMessage(self, msg, standardMsg):
        scenario = getattr(self, "scenario", None)
        text = super()._formatMessage(msg, standardMsg)
        return f"{scenario}: {text}" if scenario else text

    def test_strict_lint_finds_nothing(self):
        for name, arguments in SCENARIOS.items():
            with self.subTest(name):
                self.assertEqual([], helm.lint(arguments))

    def test_six_objects_by_default_and_seven_with_an_inline_token(self):
        six = [
            ("PodDisruptionBudget", "hyc-hypercache"),
            ("Service", "hyc-hypercache"),
            ("Service", "hyc-hypercache-headless"),
            ("Service", "hyc-hypercache-mgmt"),
            ("ServiceAccount", "hyc-hypercache"),
            ("StatefulSet", "hyc-hypercache"),
        ]
        self.assertEqual(six, self.defaults.names())
        seven = sorted([*six, ("Secret", "hyc-hypercache-auth")])
        self.assertEqual(seven, self.rendered["an inline token"].names())
        self.assertEqual(six, self.rendered["a token of one's own"].names())

    def test_every_object_is_one_that_kubernetes_knows(self):
        foreign = set()
        for rendered in self.each():
            for it in rendered.objects + rendered.tests:
                self.assertEqual("hyc-prod", it["metadata"]["namespace"])
                if it["kind"] in schemas.FOREIGN:
                    foreign.add(it["kind"])
                    continue
                for version in schemas.VERSIONS:
                    self.assertEqual([], schemas.problems(version, it), (version, it["kind"]))
        self.assertEqual(schemas.FOREIGN, foreign)

    def test_what_kubernetes_does_not_know_would_be_found(self):
        broken = json.loads(json.dumps(self.defaults.one("StatefulSet")))
        broken["spec"]["replicaCount"] = 5
        for version in schemas.VERSIONS:
            self.assertTrue(schemas.problems(version, broken))

    def test_values_that_break_a_promise_are_refused_with_what_to_set(self):
        for value, words in REFUSED.items():
            with self.subTest(value), self.assertRaises(Refused) as refusal:
                template(["--set", value])
            # The engine breaks long messages into lines.
            said = " ".join(str(refusal.exception).split())
            for word in words:
                self.assertIn(word, said)

    def test_each_value_of_other_charts_is_refused_with_the_name_of_ours(self):
        def passing(schema, path=()):
            for pattern in schema.get("patternProperties", {}):
                yield from (".".join((*path, name)) for name in pattern.strip("^($)").split("|"))
            for key, inner in schema.get("properties", {}).items():
                yield from passing(inner, (*path, key))

        foreign = helm.yaml.safe_load((CHART / "files/foreign-values.yaml").read_text())
        self.assertCountEqual(foreign, passing(readme.schema()))
        with self.assertRaises(Refused) as refusal:
            template(["--set", ",".join(f"{name}=s3cret" for name in foreign)])
        said = " ".join(str(refusal.exception).split())
        self.assertNotIn("s3cret", said)
        for name, instead in foreign.items():
            self.assertIn(f"instead of {name}, set {instead}", said)
            self.assertIn(tuple(re.match(r"[\w.]+", instead)[0].split(".")), {it[:n] for it in readme.described() for n in (1, 2, 3)})

    def test_a_listener_for_a_sidecar_needs_no_service(self):
        rendered = template(["--set", "extraEnv[0].name=HYPERCACHE_REDIS_ADDR,extraEnv[0].value=127.0.0.1:6379"])
        self.assertEqual("127.0.0.1:6379", rendered.variables["HYPERCACHE_REDIS_ADDR"])

    def test_the_token_may_be_what_openssl_prints(self):
        secret = self.rendered["an inline token"].one("Secret")
        self.assertEqual("YlhrdGRHOXJaVzQvK3c9PQ==", secret["data"]["token"])
        self.assertEqual(secret["data"]["token"], secret["data"]["single"])

    def test_of_two_tokens_one_is_for_what_reads_no_lists(self):
        secrets = pod.secrets_of(self.rendered["two tokens"])["hyc-hypercache-auth"]
        self.assertEqual({"token": b"bmV3\nb2xk", "single": b"bmV3"}, secrets)
        (endpoint,) = self.rendered["two tokens"].one("ServiceMonitor")["spec"]["endpoints"]
        self.assertEqual("single", endpoint["authorization"]["credentials"]["key"])

    def test_an_image_may_be_named_by_its_digest(self):
        rendered = self.rendered["an image by digest"]
        self.assertEqual(f"hypercache@sha256:{'a' * 64}", rendered.container["image"])
        version = rendered.one("StatefulSet")["metadata"]["labels"]["app.kubernetes.io/version"]
        self.assertEqual("v1", version)

    def test_a_chart_of_others_may_have_it_and_turn_it_off(self):
        for enabled in (True, False):
            with tempfile.TemporaryDirectory() as work:
                values = {"hypercache": {"enabled": enabled}, "global": {"region": "a"}}
                chart = helm.umbrella(pathlib.Path(work) / "shop", values)
                rendered = template(chart=chart)
                self.assertEqual(6 if enabled else 0, len(rendered.objects))

    def test_every_pod_is_guaranteed_whole_cores(self):
        for rendered in self.each():
            resources = rendered.container["resources"]
            if self.scenario in ("shared CPUs", "a share of the machine", "examples/trial.yaml"):
                continue
            requests, limits = resources["requests"], resources["limits"]
            self.assertEqual({"cpu", "memory"}, set(limits))
            self.assertEqual(pod.bytes_of(requests["memory"]), pod.bytes_of(limits["memory"]))
            cores = [pod.cores_of(it["cpu"]) for it in (requests, limits)]
            self.assertEqual(cores[0], cores[1])
            self.assertEqual(cores[0], int(cores[0]))
            self.assertNotIn("initContainers", rendered.pod)

    def test_pods_on_shared_cpus_pin_no_cores(self):
        for scenario in ("shared CPUs", "examples/trial.yaml"):
            self.assertEqual("false", self.rendered[scenario].variables["HYPERCACHE_PIN_CORES"])
        self.assertNotIn("HYPERCACHE_PIN_CORES", self.defaults.variables)

    def test_the_limit_of_memory_comes_from_the_container_with_headroom(self):
        variables = pod.variables(self.defaults, "hyc-hypercache-0")
        self.assertEqual(f"70% of {2 << 30}", variables["HYPERCACHE_MEMORY_LIMIT"])
        self.assertEqual("2", variables["HYPERCACHE_CPU_LIMIT"])
        unlimited = self.rendered["a share of the machine"].variables
        self.assertEqual("40%", unlimited["HYPERCACHE_MEMORY_LIMIT"])

    def test_the_pods_have_what_the_restricted_standard_asks_for(self):
        for rendered in self.each():
            if self.scenario == "what is nothing":
                continue
            for spec in [rendered.pod, *(it["spec"] for it in rendered.tests)]:
                security = spec["securityContext"]
                self.assertTrue(security["runAsNonRoot"])
                self.assertIn(security["seccompProfile"]["type"], ("RuntimeDefault", "Localhost"))
                self.assertFalse(spec["automountServiceAccountToken"])
                for container in spec["containers"]:
                    inner = container["securityContext"]
                    self.assertFalse(inner["allowPrivilegeEscalation"])
                    self.assertTrue(inner["readOnlyRootFilesystem"])
                    self.assertEqual(["ALL"], inner["capabilities"]["drop"])
        self.assertEqual(65532, self.defaults.pod["securityContext"]["runAsUser"])

    def test_each_pod_has_a_volume_for_its_items_if_asked_for(self):
        rendered = self.rendered["snapshots"]
        [claim] = rendered.one("StatefulSet")["spec"]["volumeClaimTemplates"]
        self.assertEqual("2Gi", claim["spec"]["resources"]["requests"]["storage"])
        self.assertEqual("fast", claim["spec"]["storageClassName"])
        [place, _members] = rendered.container["volumeMounts"]
        self.assertEqual(claim["metadata"]["name"], place["name"])
        self.assertEqual(rendered.variables["HYPERCACHE_SNAPSHOT_DIR"], place["mountPath"])
        self.assertNotIn("volumeClaimTemplates", self.defaults.one("StatefulSet")["spec"])

    def test_io_uring_takes_the_profile_of_the_machine(self):
        rendered = self.rendered["io_uring"]
        profile = rendered.pod["securityContext"]["seccompProfile"]
        expected = {"type": "Localhost", "localhostProfile": "hypercache/io-uring.json"}
        self.assertEqual(expected, profile)
        self.assertEqual("io_uring", rendered.variables["HYPERCACHE_IO_DRIVER"])
        for test in rendered.tests:
            self.assertEqual("RuntimeDefault", test["spec"]["securityContext"]["seccompProfile"]["type"])

    def test_every_pod_is_told_of_the_same_first_ones(self):
        seeds = self.defaults.variables["HYPERCACHE_SEEDS"].split(",")
        domain = "hyc-hypercache-headless.hyc-prod.svc.cluster.local"
        names = [f"hyc-hypercache-{ordinal}" for ordinal in range(5)]
        self.assertEqual([f"{name}@{name}.{domain}:7946" for name in names], seeds)
        self.assertEqual(f"{names[1]}.{domain}:7946", pod.variables(self.defaults, names[1])["HYPERCACHE_DIST_ADDR"])
        moved = self.rendered["another domain"].variables["HYPERCACHE_SEEDS"]
        self.assertIn("hyc-cache-0@hyc-cache-0.hyc-cache-headless.hyc-prod.svc.k8s.example:7946", moved)

    def test_only_the_seeds_of_a_pod_name_the_namespace_that_it_was_rendered_for(self):
        for rendered in self.each():
            containers = [rendered.container, *(it["spec"]["containers"][0] for it in rendered.tests)]
            text = json.dumps(containers).replace(rendered.variables["HYPERCACHE_SEEDS"], "")
            self.assertNotIn("hyc-prod", text)

    def test_values_may_pass_the_namespace_too(self):
        entry = "extraEnv[0].name=POD_NAMESPACE,extraEnv[0].valueFrom.fieldRef.fieldPath=metadata.namespace"
        self.assertEqual(self.defaults.pod, template(["--set", entry]).pod)

    def test_reference_defect_18_scaling_beyond_the_seeds_changes_no_pod(self):
        pods = [
            template(["--set", f"replicaCount={count}"]).one("StatefulSet")["spec"]["template"]
            for count in (5, 6, 40)
        ]
        self.assertEqual(pods[0], pods[1])
        self.assertEqual(pods[0], pods[2])

    def test_pods_have_names_before_they_are_ready_and_start_together(self):
        headless = self.defaults.one("Service", "hyc-hypercache-headless")["spec"]
        self.assertEqual("None", headless["clusterIP"])
        self.assertTrue(headless["publishNotReadyAddresses"])
        stateful = self.defaults.one("StatefulSet")["spec"]
        self.assertEqual("hyc-hypercache-headless", stateful["serviceName"])
        self.assertEqual("Parallel", stateful["podManagementPolicy"])

    def test_an_upgrade_while_pod_0_is_away_does_not_replace_it_for_ever(self):
        """Nothing fills the partition in, and Kubernetes 1.37 takes its absence for another revision."""
        strategy = self.defaults.one("StatefulSet")["spec"]["updateStrategy"]
        self.assertEqual({"type": "RollingUpdate", "rollingUpdate": {"partition": 0}}, strategy)

    def test_meshes_take_the_peer_port_for_tcp(self):
        def opaque_ports(values):
            pods = template(["--set", values]).one("StatefulSet")["spec"]["template"]
            return pods["metadata"]["annotations"]["config.linkerd.io/opaque-ports"]

        ports = template().one("Service", "hyc-hypercache-headless")["spec"]["ports"]
        self.assertEqual(["tcp"], [it.get("appProtocol") for it in ports if it["name"] == "dist"])
        self.assertEqual("7946", opaque_ports("podAnnotations=null"))
        self.assertEqual("7900,6379,11211", opaque_ports("ports.dist=7900,ports.redis=6379,ports.memcached=11211"))
        self.assertEqual("7000-8000", opaque_ports(r"podAnnotations.config\.linkerd\.io/opaque-ports=7000-8000"))

    def test_linkerd_takes_the_same_ports_of_services_for_tcp(self) -> None:
        def opaque_ports(name: str, values: str) -> str | None:
            metadata = template(["--set", values]).one("Service", name)["metadata"]
            return metadata.get("annotations", {}).get("config.linkerd.io/opaque-ports")

        cluster_mode = "redisCluster.enabled=true,ports.redis=6379,tls.client.existingSecret=tls"
        self.assertEqual("6379,7000", opaque_ports("hyc-hypercache", cluster_mode))
        self.assertRegex(opaque_ports("hyc-hypercache-0-redis", cluster_mode), "^6379,7000,7001,")
        self.assertIsNone(opaque_ports("hyc-hypercache", "podAnnotations=null"))
        for own in ("service.client.annotations", "commonAnnotations"):
            self.assertEqual("1-9", opaque_ports("hyc-hypercache", rf"{cluster_mode},{own}.config\.linkerd\.io/opaque-ports=1-9"))

    def test_a_rolling_update_waits_for_each_pod(self):
        stateful = self.defaults.one("StatefulSet")["spec"]
        self.assertEqual(10, stateful["minReadySeconds"])

    def test_the_list_of_members_requires_the_pods_that_are_asked_for(self) -> None:
        for values, required, optional in ("replicaCount=3,cluster.seedPods=3", 3, 9), ("replicaCount=14", 14, 0), ("autoscaling.enabled=true", 5, 7):
            rendered = template(["--set", values])
            lines = rendered.one("ConfigMap")["data"]["members"].splitlines()
            self.assertEqual([False] * required + [True] * optional, [it.endswith(" optional") for it in lines])
            self.assertEqual(rendered.variables["HYPERCACHE_SEEDS"].split(",")[:3], lines[:3])
            # Only the default file may be missing, as the ConfigMap is while all pods are seeds.
            self.assertNotIn("HYPERCACHE_MEMBERS_FILE", rendered.variables)

    def test_reloader_ignores_the_list_of_members(self):
        metadata = template(["--set", "replicaCount=6"]).one("ConfigMap")["metadata"]
        self.assertEqual({"reloader.stakater.com/ignore": "true"}, metadata.get("annotations"))

    def test_doing_without_the_list_of_members_names_the_risk(self):
        for value in "cluster.memberList=false", "settings.HYPERCACHE_MEMBERS_FILE=none":
            for seeds in 5, 6:
                rendered = template(["--set", f"replicaCount=6,cluster.seedPods={seeds},{value}"])
                self.assertEqual([], rendered.all("ConfigMap"))
                self.assertEqual(seeds < 6, "second cluster" in rendered.notes)

    def test_sentinel_gets_its_settings(self):
        variables = self.rendered["sentinel"].variables
        self.assertEqual(["shop,harbor", "true", "true"], [variables[f"HYPERCACHE_SENTINEL_{it}"] for it in ("NAMES", "ANONYMOUS", "LOCAL_ZONE")])

    def test_of_few_pods_all_are_seeds(self):
        seeds = self.rendered["three nodes, two copies"].variables["HYPERCACHE_SEEDS"]
        self.assertEqual(3, len(seeds.split(",")))

    def test_reference_defect_17_no_probe_shows_credentials(self):
        for rendered in self.each():
            for kind in ("startupProbe", "livenessProbe", "readinessProbe"):
                asked = rendered.container[kind]["httpGet"]
                self.assertEqual({"path", "port", "scheme"}, set(asked))

    def test_probes_go_where_a_kubelet_gets_an_answer(self):
        def asked(scenario, kind):
            probe = self.rendered[scenario].container[kind]["httpGet"]
            return probe["scheme"], probe["port"], probe["path"]

        live, ready, start = "livenessProbe", "readinessProbe", "startupProbe"
        self.assertEqual(("HTTP", "api", "/healthz"), asked("defaults", live))
        self.assertEqual(("HTTP", "api", "/healthz"), asked("defaults", start))
        self.assertEqual(("HTTP", "dist", "/health"), asked("defaults", ready))
        # Where a certificate is demanded, a kubelet has none.
        self.assertEqual(("HTTPS", "mgmt", "/healthz"), asked("TLS", live))
        self.assertEqual(("HTTPS", "mgmt", "/health"), asked("TLS", ready))
        self.assertEqual(("HTTPS", "api", "/healthz"), asked("certificates that clients may show", live))
        self.assertEqual(("HTTP", "dist", "/health"), asked("a name for peers", ready))
        self.assertEqual(("HTTPS", "api", "/healthz"), asked("examples/secured.yaml", live))

    def test_reference_defect_19_a_long_start_is_not_taken_for_a_hang(self):
        probe = self.defaults.container["startupProbe"]
        self.assertGreaterEqual(probe["periodSeconds"] * probe["failureThreshold"], 120)

    def test_the_grace_period_covers_all_that_happens_in_it(self):
        for rendered in self.each():
            grace = rendered.pod["terminationGracePeriodSeconds"]
            timeout = int(rendered.variables["HYPERCACHE_SHUTDOWN_TIMEOUT"].removesuffix("s"))
            hook = rendered.container.get("lifecycle", {}).get("preStop", {})
            self.assertEqual(grace - 10, timeout + hook.get("sleep", {}).get("seconds", 0))
        self.assertEqual(45, self.defaults.pod["terminationGracePeriodSeconds"])
        self.assertEqual("30s", self.defaults.variables["HYPERCACHE_SHUTDOWN_TIMEOUT"])

    def test_the_budget_lets_one_pod_go(self):
        for scenario, expected in {
            "defaults": ("maxUnavailable", 1),
            "three nodes, two copies": ("minAvailable", 2),
            "one node": ("maxUnavailable", 1),
            "pods that may be away": ("maxUnavailable", 1),
            "a percentage that stays": ("minAvailable", "60%"),
        }.items():
            spec = self.rendered[scenario].one("PodDisruptionBudget")["spec"]
            self.assertEqual("AlwaysAllow", spec["unhealthyPodEvictionPolicy"])
            self.assertEqual(expected, next(it for it in spec.items() if it[0].startswith(("min", "max"))))
        self.assertEqual([], self.rendered["no budget"].all("PodDisruptionBudget"))

    def test_a_node_is_told_the_zone_of_its_pod_and_clients_stay_in_theirs(self):
        def of(rendered):
            variables = {it["name"]: it for it in rendered.container["env"]}
            service = rendered.one("Service", "hyc-hypercache")["spec"]
            return variables.get("HYPERCACHE_ZONE"), service.get("trafficDistribution")

        zone, distribution = of(self.defaults)
        path = "metadata.labels['topology.kubernetes.io/zone']"
        self.assertEqual(path, zone["valueFrom"]["fieldRef"]["fieldPath"])
        self.assertEqual("PreferSameZone", distribution)
        self.assertEqual((None, None), of(self.rendered["no zones"]))
        self.assertIn("as many pods in each zone", self.defaults.notes)
        self.assertIn("5 pods hold only what 3 hold: set replicaCount=6", self.defaults.notes)
        self.assertNotIn("without a quorum", self.rendered["three nodes, two copies"].notes)
        self.assertNotIn("as many pods in each zone", self.rendered["no zones"].notes)

    def test_pods_come_and_go_by_load(self):
        rendered = self.rendered["pods by load"]
        spec = rendered.one("HorizontalPodAutoscaler")["spec"]
        stateful = rendered.one("StatefulSet")
        self.assertEqual(stateful["metadata"]["name"], spec["scaleTargetRef"]["name"])
        self.assertEqual((5, 12), (spec["minReplicas"], spec["maxReplicas"]))
        self.assertEqual(5, stateful["spec"]["replicas"])
        self.assertEqual(["Resource", "External"], [it["type"] for it in spec["metrics"]])
        (scale_in,) = spec["behavior"]["scaleDown"]["policies"]
        self.assertEqual(1, scale_in["value"])
        # Until the one before has lost its place, and others have had time to copy what it had.
        grace = int(settings()["HYPERCACHE_DEAD_GRACE"].removesuffix("s"))
        ending = rendered.pod["terminationGracePeriodSeconds"]
        self.assertGreater(scale_in["periodSeconds"], 2 * (grace + ending))
        self.assertIn("from 5 to 12 pods", rendered.notes)

    def test_polling_is_off_only_where_cpu_use_adds_pods(self):
        def polling(scenario, *more):
            return template([*SCENARIOS[scenario], *more]).variables.get("HYPERCACHE_BUSY_POLL")

        self.assertIsNone(polling("defaults"))
        self.assertEqual("0", polling("pods by load"))
        self.assertEqual("0s", polling("pods by load", "--set", "settings.HYPERCACHE_BUSY_POLL=0s"))
        self.assertIsNone(polling("pods by work"))
        self.assertEqual("1ms", polling("pods by work", "--set", "settings.HYPERCACHE_BUSY_POLL=1ms"))
        for kind, field in (("Resource", "resource"), ("ContainerResource", "containerResource")):
            for name, expected in (("cpu", "0"), ("memory", None)):
                metrics = json.dumps([{"type": kind, field: {"name": name}}])
                self.assertEqual(expected, polling("pods by work", "--set-json", f"autoscaling.metrics={metrics}"))

    def test_the_busy_metric_replaces_cpu_use(self):
        (metric,) = self.rendered["pods by work"].one("HorizontalPodAutoscaler")["spec"]["metrics"]
        target = {"type": "AverageValue", "averageValue": "600m"}
        self.assertEqual({"metric": {"name": "hypercache_core_busy_ratio"}, "target": target}, metric["pods"])

    def test_each_core_has_a_port_but_not_in_the_client_service(self):
        for values, count in [("replicaCount=5", 2), ("resources.limits.cpu=12", 12 + 8), ("settings.HYPERCACHE_CORES=3", 3 + 2),
                              ("redisCluster.localZone=true", 2 + 1), ("settings.HYPERCACHE_REDIS_CLUSTER_SPARE_PORTS=4", 2 + 4),
                              ("settings.HYPERCACHE_CORES=auto,cpuPinning.enabled=false,resources.limits.cpu=500m", 1)]:
            rendered = template([*SCENARIOS["cluster mode"], "--set", values])
            numbers = {it["name"]: it["containerPort"] for it in rendered.container["ports"]}
            client, headless = (rendered.one("Service", f"hyc-hypercache{it}")["spec"]["ports"] for it in ("", "-headless"))
            allowed = rendered.one("NetworkPolicy")["spec"]["ingress"][0]["ports"]
            ports = list(range(7000, 7001 + count))
            self.assertEqual([8080, 7000], [numbers[it["targetPort"]] for it in client])
            self.assertEqual([8080, 8081, 7946, *ports], [numbers[it["targetPort"]] for it in headless])
            self.assertEqual([8080, *ports], [numbers[it["port"]] for it in allowed if it["port"] in numbers])
            # Pods from before a change of the CPUs may have more.
            self.assertEqual([f"redis-core-{core}" for core in range(20)], [it["port"] for it in allowed[2:]])
            self.assertIn(f"on ports 7000 to {ports[-1]}", rendered.notes)

    def test_spare_ports_open_where_they_can_be_reached(self):
        name = "HYPERCACHE_REDIS_CLUSTER_SPARE_PORTS"
        for values, count in [("replicaCount=9", 1), ("resources.limits.cpu=8", 7), (f"settings.{name}=2", 2),
                              (f"settings.{name}=0", 0), ("ports.redis=7003", None), ("ports.redis=7004", 1),
                              ("ports.redisCluster=65533", None), ("settings.HYPERCACHE_REDIS_ADVERTISE_HOST=$(POD_IP)", None)]:
            with self.subTest(values):
                rendered = template([*SCENARIOS["examples/redis-cluster.yaml"], "--set", values])
                given = [int(it["value"]) for it in rendered.container["env"] if it["name"] == name]
                self.assertEqual([] if count is None else [count], given)
                self.assertEqual(not count, "Redisson" in rendered.notes)

    def test_redis_clients_are_told_a_host_that_outlasts_dns_caches(self):
        def told(scenario, *more):
            variables = pod.variables(template([*SCENARIOS[scenario], *more]), "hyc-hypercache-1", address="10.0.0.7")
            return variables.get("HYPERCACHE_PLACEMENT"), variables.get("HYPERCACHE_REDIS_ADVERTISE_HOST")

        service = "hyc-hypercache.hyc-prod.svc.cluster.local"
        self.assertEqual((None, None), told("defaults"))
        self.assertEqual((None, service), told("one shard"))
        self.assertEqual((None, service), told("every protocol"))
        self.assertEqual((None, None), told("a load balancer", *SCENARIOS["one shard"]))
        self.assertEqual(("slots", "10.0.0.7"), told("cluster mode"))
        self.assertEqual(("slots", "hyc-hypercache-1-redis.hyc-prod.svc.cluster.local"), told("cluster mode with TLS"))
        own = "settings.HYPERCACHE_REDIS_ADVERTISE_HOST=$(HYPERCACHE_NODE_ID).hyc.example"
        self.assertEqual(("slots", "hyc-hypercache-1.hyc.example"), told("cluster mode with TLS", "--set", own))

    def test_with_tls_every_possible_pod_has_a_service(self):
        def shards(rendered):
            return {it["metadata"]["name"]: it["spec"] for it in rendered.all("Service") if it["metadata"]["name"].endswith("-redis")}

        self.assertEqual({}, shards(self.rendered["cluster mode"]))
        self.assertEqual({}, shards(self.rendered["TLS"]))
        for values, count in (("replicaCount=5", 12), ("replicaCount=20", 21), ("autoscaling.maxReplicas=30", 30)):
            rendered = template([*SCENARIOS["cluster mode with TLS"], "--set", values])
            self.assertEqual(count, len(shards(rendered)))
            last = shards(rendered)[f"hyc-hypercache-{count - 1}-redis"]
            labels = pod_labels(rendered) | {"statefulset.kubernetes.io/pod-name": f"hyc-hypercache-{count - 1}"}
            self.assertEqual(labels, last["selector"])
            self.assertEqual(list(range(6379, 6401)), [it["port"] for it in last["ports"]])
            self.assertTrue(last["publishNotReadyAddresses"])

    def test_notes_warn_of_maps_that_clients_cannot_use(self):
        example = SCENARIOS["examples/redis-cluster.yaml"]
        for values, words in (("service.client.type=LoadBalancer", "addresses inside Kubernetes"),
                              ("service.client.trafficDistribution=", "the map of any zone"), ("replicaCount=5", "one is alone")):
            self.assertIn(words, template([*example, "--set", values]).notes)
            self.assertNotIn(words, self.rendered["examples/redis-cluster.yaml"].notes)

    def test_selectors_select_the_pods_of_their_release_alone(self):
        everything = template([*SCENARIOS["all monitoring"], *SCENARIOS["a network policy"]])
        other = template(release="other")
        beside = template(["--set", "nameOverride=session"])
        for rendered in (everything, other, beside, self.rendered["another domain"]):
            for what, selector in selectors(rendered):
                self.assertTrue(selects(selector, pod_labels(rendered)), what)
                for test in rendered.tests:
                    self.assertFalse(selects(selector, test["metadata"]["labels"]), what)
        for what, selector in selectors(everything):
            self.assertFalse(selects(selector, pod_labels(other)), what)
            self.assertFalse(selects(selector, pod_labels(beside)), what)
        monitored = everything.one("ServiceMonitor")["spec"]["selector"]["matchLabels"]
        services = [it for it in everything.all("Service") if selects(monitored, it["metadata"]["labels"])]
        self.assertEqual(["hyc-hypercache-mgmt"], [it["metadata"]["name"] for it in services])

    def test_releases_in_one_namespace_share_no_name(self):
        everything = [*TOKEN, *SCENARIOS["all monitoring"], *SCENARIOS["a network policy"]]
        long = "a-release-with-a-name-as-long-as-helm-takes-in-all-"
        releases = ["hyc", "hyc-2", "hypercache", "shop-hypercache", long + "1x", long + "2x"]
        seen = {}
        for release in releases:
            rendered = template(everything, release=release)
            for name in rendered.names():
                self.assertNotIn(name, seen, release)
                seen[name] = release
            # The names of pods and the labels that carry them.
            name = rendered.one("StatefulSet")["metadata"]["name"]
            self.assertLessEqual(len(name), 52)
            for kind, name in rendered.names():
                self.assertRegex(name, "^[a-z0-9]([-a-z0-9]*[a-z0-9])?$")
                self.assertLessEqual(len(name), 63, kind)
        self.assertIn(("StatefulSet", "hypercache"), seen)
        self.assertIn(("StatefulSet", "shop-hypercache"), seen)
        named = template(["--set", "fullnameOverride=mine"])
        self.assertEqual({"mine", "mine-headless", "mine-mgmt"}, {name for _, name in named.names()})

    def test_the_token_is_a_file_unless_told_otherwise(self):
        rendered = self.rendered["an inline token"]
        self.assertEqual("/etc/hypercache/token/token", rendered.variables["HYPERCACHE_AUTH_TOKEN_FILE"])
        self.assertNotIn("HYPERCACHE_AUTH_TOKEN", [it["name"] for it in rendered.container["env"]])
        rendered = self.rendered["the token as a variable"]
        self.assertNotIn("HYPERCACHE_AUTH_TOKEN_FILE", rendered.variables)
        reference = {"name": "hyc-hypercache-auth", "key": "token"}
        variables = {it["name"]: it for it in rendered.container["env"]}
        self.assertEqual(reference, variables["HYPERCACHE_AUTH_TOKEN"]["valueFrom"]["secretKeyRef"])

    def test_the_policy_of_the_network_lets_in_those_it_names(self):
        spec = self.rendered["a network policy"].one("NetworkPolicy")["spec"]
        ports = {rule["ports"][0]["port"]: rule.get("from") for rule in spec["ingress"]}
        self.assertEqual({"api", "mgmt", "dist"}, set(ports))
        (peers,) = ports["dist"]
        self.assertTrue(selects(peers["podSelector"]["matchLabels"], pod_labels(self.defaults)))
        (test,) = self.rendered["a network policy"].tests
        own, given = ports["api"]
        self.assertTrue(selects(own["podSelector"]["matchLabels"], test["metadata"]["labels"]))
        self.assertEqual({"podSelector": {}}, given)

    def test_every_series_of_an_alert_is_of_this_release(self):
        rules = self.rendered["all monitoring"].one("PrometheusRule")["spec"]["groups"]
        source = helm.yaml.safe_load((CHART / "files" / "alerts.yaml").read_text())["groups"]
        alerts = [it["alert"] for group in source for it in group["rules"]]
        self.assertEqual(alerts, [it["alert"] for group in rules for it in group["rules"]])
        for rule in (it for group in rules for it in group["rules"]):
            chosen = re.findall(r"\b(?:hypercache_\w+|process_\w+|up)\b(\{.*?\})?", rule["expr"])
            self.assertTrue(chosen, rule)
            for selector in chosen:
                self.assertIn('namespace="hyc-prod",job="hyc-hypercache"', selector, rule)
                self.assertEqual(1, len(re.findall(r"\bjob=", selector)), rule)
        with tempfile.NamedTemporaryFile("w", suffix=".yaml") as file:
            json.dump({"groups": rules}, file)
            file.flush()
            done = subprocess.run(["promtool", "check", "rules", file.name], capture_output=True, text=True)
            self.assertEqual(0, done.returncode, done.stdout + done.stderr)
        (service,) = self.rendered["all monitoring"].one("ServiceMonitor")["spec"]["endpoints"]
        (pods,) = self.rendered["a policy alone"].one("PodMonitor")["spec"]["podMetricsEndpoints"]
        for endpoint in (service, pods):
            self.assertIn({"targetLabel": "job", "replacement": "hyc-hypercache"}, endpoint["relabelings"])
        self.assertEqual("https", service["scheme"])
        credentials = {"name": "hyc-hypercache-auth", "key": "single"}
        self.assertEqual(credentials, service["authorization"]["credentials"])
        self.assertEqual({"name": "m"}, pods["authorization"]["credentials"])

    def test_the_dashboard_is_the_one_of_the_project(self):
        data = self.rendered["all monitoring"].one("ConfigMap")["data"]
        (text,) = data.values()
        self.assertEqual(json.loads((CHART / "files" / "dashboard.json").read_text()), json.loads(text))

    def test_notes_name_what_this_release_has(self):
        for rendered in self.each():
            names = {name for _, name in rendered.names()} | {"hyc-token"}
            for kind, name in re.findall(r"\b(service|statefulset|secret)(?:/| --namespace hyc-prod )(\S+)",
                                         rendered.notes):
                self.assertIn(name, names, kind)
            self.assertIn("helm test --namespace hyc-prod hyc", rendered.notes)
            self.assertNotIn("<no value>", rendered.notes)
        self.assertIn("Everybody who reaches the client port", self.defaults.notes)
        self.assertNotIn("WARNINGS", self.rendered["examples/secured.yaml"].notes)
        self.assertIn("Authorization", self.rendered["an inline token"].notes)
        few = template(["--set", "replicaCount=2"]).notes
        self.assertIn("2 nodes cannot keep 3 copies", few)
        loose = template(["--set", "podDisruptionBudget.minAvailable=2"]).notes
        self.assertIn("lets 3 pods go at once", loose)
        loose = template(["--set", "podDisruptionBudget.maxUnavailable=4"]).notes
        self.assertIn("lets 4 pods go at once", loose)
        self.assertIn("--cert client.crt", self.rendered["TLS"].notes)
        self.assertIn("tests.tls.existingSecret", self.rendered["TLS"].notes)
        bare = template(["--set", "auth.policy.existingSecret=p,tls.peer.existingSecret=t",
                         "--set", "tls.mgmt.existingSecret=m,serviceMonitor.enabled=true"]).notes
        for value in ("tests.token.existingSecret", "set authorization", "set tlsConfig"):
            self.assertIn(value, bare)
        self.assertNotIn("helm test has", self.rendered["a policy alone"].notes)

    def test_the_node_takes_every_environment(self):
        secret = certificates() | {"token": b"a-token", "policy.yaml": b"allow_anonymous: true"}
        names = ["client-tls", "mgmt-tls", "peer-tls", "hyc-policy", "hyc-peers", "hyc-client-tls",
                 "hyc-mgmt-tls", "hyc-peer-tls", "api-server"]
        secrets = dict.fromkeys(names, secret)
        for rendered in self.each():
            with tempfile.TemporaryDirectory() as root:
                pod.mount(rendered, root, secrets)
                variables = pod.below(root, pod.variables(rendered, "hyc-hypercache-1", secrets))
                done = subprocess.run([NODE, "--check-config"], env=variables, capture_output=True, text=True)
                self.assertEqual((0, ""), (done.returncode, done.stderr))
        done = subprocess.run(
            [NODE, "--check-config"], env=variables | {"HYPERCACHE_NO_SUCH": "1"}, capture_output=True
        )
        self.assertEqual(2, done.returncode)

    def test_a_node_starts_with_every_value_at_its_bounds(self):
        # What the machine must grant is tried elsewhere.
        asked_of_machine = {("HYPERCACHE_PIN_CORES", "required"), ("HYPERCACHE_IO_DRIVER", "io_uring"),
                            ("HYPERCACHE_SNAPSHOT_DIR", "/var/lib/hypercache")}
        together = ["resources.limits.memory=64Mi,resources.limits.cpu=44",
                    "resources.limits.memory=64Mi,cluster.memoryShare=25"]
        tried = [pod.variables(self.defaults, "hyc-hypercache-1")]
        for value in [*bounds(readme.schema()), *together]:
            option = "--set" if value in together else "--set-json"
            try:
                variables = pod.variables(template([option, value]), "hyc-hypercache-1")
            except Refused as refusal:
                self.assertIn(value.partition("=")[0].rpartition(".")[2], str(refusal))
                continue
            variables = dict(variables.items() - asked_of_machine)
            if variables not in tried:
                tried.append(variables)
                with self.subTest(value):
                    self.assertEqual("", refusal_to_start(variables))
        self.assertGreater(len(tried), 40)

    def test_settings_are_those_of_the_node_but_for_what_has_a_value(self):
        offered = readme.schema()["properties"]["settings"]["propertyNames"]["enum"]
        owned = {it["name"] for rendered in self.rendered.values() for it in rendered.container["env"]}
        given = {"HYPERCACHE_EVICTION", "HYPERCACHE_CONNECTIONS", "HYPERCACHE_BUFFER_LIMIT",
                 "HYPERCACHE_HINT_BYTES", "HYPERCACHE_OIDC_CA", "HYPERCACHE_OIDC_JWKS_URL",
                 "HYPERCACHE_OIDC_TOKEN_FILE", "HYPERCACHE_BUSY_POLL", "HYPERCACHE_REDIS_ADVERTISE_HOST",
                 "HYPERCACHE_REDIS_CLUSTER_SPARE_PORTS", "HYPERCACHE_DEAD_GRACE"}
        self.assertLessEqual(given, owned)
        expected = (set(settings()) - (owned - given) - NO_VALUES) | RETIRED_SETTINGS
        self.assertEqual(sorted(expected), offered)

    def test_defaults_are_those_of_the_node(self):
        defaults = settings()
        alike = ("CAPACITY", "REPLICATION", "HEARTBEAT", "INDIRECT_PROBE_K", "HINT_TTL", "HINT_REPLAY",
                 "REBALANCE_INTERVAL", "LOG_LEVEL", "API_ADDR", "MGMT_ADDR", "SHUTDOWN_TIMEOUT")
        for name in (f"HYPERCACHE_{it}" for it in alike):
            self.assertEqual(defaults[name], self.defaults.variables[name], name)
        self.assertTrue(self.defaults.variables["HYPERCACHE_DIST_ADDR"].endswith(defaults["HYPERCACHE_DIST_ADDR"]))

    def test_values_schema_comments_and_readme_are_of_the_same_values(self):
        def paths(schema, path=()):
            for key, inner in schema.get("properties", {}).items():
                if "properties" in inner:
                    yield from paths(inner, (*path, key))
                else:
                    yield (*path, key)

        schema = readme.schema()
        values = dict(readme.leaves(readme.values(), schema))
        # What has a meaning when it is given, and needs no default.
        silent = {("resources", "requests", "cpu"), ("resources", "requests", "memory"), ("global",),
                  ("enabled",)}
        retired = dict(readme.leaves(readme.retired(), schema))
        self.assertCountEqual([*values, *silent, *retired], paths(schema))
        comments = readme.described()
        for path in values:
            self.assertTrue(comments.get(path), f"{'.'.join(path)} has no comment in values.yaml")
        self.assertEqual(readme.table(), readme.parts()[1], "run tests/deploy/chart/run --write-readme")

    def test_what_pages_have_installed_renders(self):
        """No test runs `helm install` as it stands there, but its values are taken."""
        given = []
        for command in (it for page in pages.PAGES for it in pages.commands(page)):
            if command.text.startswith(("helm install ", "helm upgrade ")):
                words = shlex.split(command.text)
                options = [at for at, word in enumerate(words) if word in ("--set", "--values")]
                given.append([word for at in options for word in words[at : at + 2]])
                template(helm.in_chart(given[-1]))
        self.assertGreater(len(given), 2)

    def test_the_manual_adds_and_removes_tokens_in_two_steps(self):
        values, modes = [], []
        for command in pages.commands(pages.ROOT / "docs/kubernetes.md"):
            if command.text.startswith("helm upgrade") and "auth." in command.text:
                words = pages.words(command.text)
                values += words[words.index("--reuse-values") + 1 :]
                rendered = template(values)
                tokens = len({"HYPERCACHE_AUTH_TOKEN_FILE", "HYPERCACHE_PEER_TOKEN_FILE"} & set(rendered.variables))
                modes.append((tokens, rendered.variables.get("HYPERCACHE_AUTH_MODE"), "auth.mode=require" in rendered.notes))
        self.assertEqual([(2, "accept", True), (2, None, False), (2, "accept", True), (0, None, False)], modes)

    def test_no_renewal_of_the_examples_credentials_splits_the_peers(self):
        objects = list(helm.yaml.safe_load_all((pages.ROOT / "examples/certificates.yaml").read_text()))
        self.assertEqual({"Certificate"}, {it["kind"] for it in objects}, "it would replace an Issuer of the user's")
        objects += helm.yaml.safe_load_all((pages.ROOT / "examples/peer-ca.yaml").read_text())
        issuers = {it["metadata"]["name"]: it["spec"] for it in objects if it["kind"] == "Issuer"}
        secrets = {it["spec"]["secretName"]: it["spec"] for it in objects if it["kind"] == "Certificate"}
        values = helm.yaml.safe_load((CHART / "examples/secured.yaml").read_text())
        issuer = issuers[secrets[values["tls"]["peer"]["existingSecret"]]["issuerRef"]["name"]]
        self.assertEqual("Never", secrets[issuer["ca"]["secretName"]]["privateKey"]["rotationPolicy"])
        self.assertNotEqual(values["auth"]["token"], values["auth"]["peerToken"])

    def test_the_version_is_that_of_the_node(self):
        version = subprocess.run([NODE, "--version"], capture_output=True, text=True).stdout.split()[1]
        chart = helm.yaml.safe_load((CHART / "Chart.yaml").read_text())
        self.assertEqual(version, chart["appVersion"])
        self.assertTrue(self.defaults.container["image"].endswith(f":{version}"))
