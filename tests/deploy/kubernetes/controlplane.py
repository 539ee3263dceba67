"""A Kubernetes control plane to ask: etcd, kube-apiserver and kube-controller-manager, which make
objects and pods as in any cluster. Pods stay pending until `kubelet.run_pods` runs them.

It needs a machine to itself (`machine`). Its credentials, data and logs are in FOLDER.
"""

import contextlib
import http.client
import json
import secrets
import ssl
import subprocess
import time
import urllib.parse
import urllib.request
from pathlib import Path

from nodes import GUARD_S, dies_with_us

STEP_S = 0.05
# The API server closes a connection that was idle for three times as long.
IDLE_S = 30
FOLDER = Path("/var/kubernetes")
# The address and the name of the machine.
HOST, MACHINE = "10.99.0.1", "machine"
# Who holds a token, and the group that makes them somebody. The namespaced one has no rights
# but those that a case gives.
CONTROLLERS, OPERATOR, NAMESPACED = "system:kube-controller-manager", "operator", "namespaced"
SCHEDULER, PROXY, KUBELET = "system:kube-scheduler", "system:kube-proxy", f"system:node:{MACHINE}"
USERS = {
    CONTROLLERS: "",
    SCHEDULER: "",
    PROXY: "",
    KUBELET: "system:nodes",
    OPERATOR: "system:masters",
    NAMESPACED: "",
}


class Refused(Exception):
    """What the API server says no with."""


def wait_for(what, ask, seconds=GUARD_S, step=STEP_S):
    """Asks until there is an answer."""
    until = time.monotonic() + seconds
    while True:
        answer = ask()
        if answer:
            return answer
        if time.monotonic() > until:
            raise AssertionError(f"in vain: {what}")
        time.sleep(step)


def condition(found, name):
    """Whether a condition in the status of an object is true."""
    return any((it["type"], it["status"]) == (name, "True") for it in found["status"].get("conditions", []))


def await_answer(what, check, ask):
    """Asks a program that may not listen yet; `check` fails when it has ended."""

    def answered():
        check()
        try:
            return ask()
        except (OSError, http.client.HTTPException, Refused):
            return False

    wait_for(what, answered)


class ControlPlane:
    def __init__(self, programs):
        self.programs = Path(programs)
        self.stack = contextlib.ExitStack()
        self.idle = []
        self.tokens = {user: secrets.token_hex(16) for user in USERS}
        said = subprocess.check_output([self.programs / "kube-apiserver", "--version"], text=True)
        self.minor = int(said.split(".")[1])

    def __enter__(self):
        with self.stack:
            FOLDER.mkdir()
            self.url = f"https://{HOST}:6443"
            self.make_credentials()
            self.tls = ssl.create_default_context(cafile=FOLDER / "ca.crt")
            self.start_etcd()
            self.start_apiserver()
            self.start_controllers()
            self.version = self.get("/version")["gitVersion"]
            self.kinds = list(self.discover())
            # What is to be closed is closed by __exit__.
            self.stack = self.stack.pop_all()
        return self

    def __exit__(self, *_):
        self.stack.close()

    def make_credentials(self):
        new = ["req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-days", "2"]
        for arguments in [
            [*new, "-keyout", "ca.key", "-out", "ca.crt", "-subj", "/CN=kubernetes"]
            + ["-addext", "keyUsage=keyCertSign"],
            [*new, "-keyout", "tls.key", "-out", "tls.crt", "-subj", "/CN=kube-apiserver"]
            + ["-CA", "ca.crt", "-CAkey", "ca.key", "-addext", "basicConstraints=CA:FALSE"]
            + ["-addext", f"subjectAltName=IP:{HOST},IP:10.96.0.1,DNS:kubernetes.default.svc"],
            ["genrsa", "-out", "accounts.key", "2048"],
        ]:
            subprocess.run(["openssl", *arguments], cwd=FOLDER, check=True, capture_output=True)
        lines = (f'{self.tokens[user]},{user},{user},"{group}"\n' for user, group in USERS.items())
        (FOLDER / "tokens.csv").write_text("".join(lines))
        for user in USERS:
            self.kubeconfig(user).touch(mode=0o600)
            self.kubeconfig(user).write_text(self.connection_of(user))

    def kubeconfig(self, user):
        return FOLDER / f"{user.replace(':', '-')}.kubeconfig"

    def connection_of(self, user):
        # JSON is YAML.
        cluster = {"server": self.url, "certificate-authority": str(FOLDER / "ca.crt")}
        return json.dumps(
            {
                "apiVersion": "v1",
                "kind": "Config",
                "clusters": [{"name": "here", "cluster": cluster}],
                "users": [{"name": user, "user": {"token": self.tokens[user]}}],
                "contexts": [{"name": "here", "context": {"cluster": "here", "user": user}}],
                "current-context": "here",
            }
        )

    def start(self, program, *options):
        """Starts one of the programs, or one of Debian's by its path, and returns what tells that
        it ended."""
        log_path = FOLDER / f"{Path(program).name}.log"
        log = self.stack.enter_context(open(log_path, "w"))
        process = subprocess.Popen(
            [self.programs / program, *options],
            cwd=FOLDER,
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=log,
            preexec_fn=dies_with_us,
        )

        def end():
            process.kill()
            process.wait()

        def check():
            if process.poll() is not None:
                raise AssertionError(f"{program} ended: {log_path.read_text()[-3000:]}")

        self.stack.callback(end)
        return check

    def start_etcd(self):
        clients, peers = (f"http://{HOST}:{port}" for port in (2379, 2380))
        check = self.start(
            "etcd",
            "--data-dir=etcd",
            f"--listen-client-urls={clients}",
            f"--advertise-client-urls={clients}",
            f"--listen-peer-urls={peers}",
            f"--initial-advertise-peer-urls={peers}",
            f"--initial-cluster=default={peers}",
            "--unsafe-no-fsync",
        )

        def healthy():
            with urllib.request.urlopen(f"{clients}/health", timeout=5) as answer:
                return json.load(answer)["health"] == "true"

        await_answer("etcd to be healthy", check, healthy)

    def start_apiserver(self):
        check = self.start(
            "kube-apiserver",
            f"--etcd-servers=http://{HOST}:2379",
            f"--bind-address={HOST}",
            f"--advertise-address={HOST}",
            "--secure-port=6443",
            "--service-cluster-ip-range=10.96.0.0/16",
            "--tls-cert-file=tls.crt",
            "--tls-private-key-file=tls.key",
            "--token-auth-file=tokens.csv",
            "--authorization-mode=Node,RBAC",
            "--anonymous-auth=false",
            "--service-account-issuer=https://kubernetes.default.svc",
            "--service-account-key-file=accounts.key",
            "--service-account-signing-key-file=accounts.key",
            "--enable-admission-plugins=PodSecurity",
            "--kubelet-preferred-address-types=InternalIP",
            # Copies the zone of a machine to its pods. On by default since 1.35.
            *(["--feature-gates=PodTopologyLabelsAdmission=true"] if self.minor in (33, 34) else []),
        )

        await_answer("kube-apiserver to be ready", check, lambda: self.ask("GET", "/readyz"))

    def start_controllers(self):
        check = self.start(
            "kube-controller-manager",
            f"--kubeconfig={self.kubeconfig(CONTROLLERS)}",
            f"--bind-address={HOST}",
            "--cert-dir=controllers",
            "--leader-elect=false",
            "--use-service-account-credentials",
            "--service-account-private-key-file=accounts.key",
            "--root-ca-file=ca.crt",
            "--horizontal-pod-autoscaler-sync-period=2s",
        )

        def working():
            check()
            return self.find("/api/v1/namespaces/default/serviceaccounts/default")

        wait_for("kube-controller-manager to make the default service account", working)

    def ask(self, method, path, body=None, media="application/json"):
        """What the API server answers, and what it warns of."""
        with self.open(method, path, body, media) as answer:
            return answer.read(), answer.headers.get_all("Warning", [])

    @contextlib.contextmanager
    def open(self, method, path, body=None, media="application/json"):
        connection = self.connect()
        data = body if isinstance(body, (bytes, type(None))) else json.dumps(body).encode()
        headers = {"Authorization": f"Bearer {self.tokens[OPERATOR]}", "Content-Type": media}
        connection.request(method, path, data, headers)
        answer = connection.getresponse()
        try:
            if answer.status >= http.client.BAD_REQUEST:
                raise Refused(answer.status, answer.read().decode())
            yield answer
        finally:
            if answer.isclosed():
                self.idle.append((time.monotonic(), connection))
            else:
                connection.close()

    def connect(self):
        """An idle connection if there is one: a handshake costs more than most requests."""
        with contextlib.suppress(IndexError):
            since, connection = self.idle.pop()
            if time.monotonic() - since < IDLE_S:
                return connection
            connection.close()
        return http.client.HTTPSConnection(HOST, 6443, context=self.tls, timeout=GUARD_S)

    def get(self, path):
        return json.loads(self.ask("GET", path)[0])

    def find(self, path):
        """The object there, or nothing."""
        try:
            return self.get(path)
        except Refused as refused:
            if refused.args[0] == http.client.NOT_FOUND:
                return None
            raise

    def post(self, path, body):
        return json.loads(self.ask("POST", path, body)[0])

    def delete(self, path):
        self.ask("DELETE", path)

    def patch(self, path, body):
        self.ask("PATCH", path, body, "application/merge-patch+json")

    def last_seen(self, path, name, since):
        """An object as it was when it was deleted, which is after the version `since` of it."""
        query = {"watch": 1, "fieldSelector": f"metadata.name={name}", "resourceVersion": since}
        with self.open("GET", f"{path}?{urllib.parse.urlencode(query)}") as events:
            for event in map(json.loads, events):
                if event["type"] == "DELETED":
                    return event["object"]
        raise AssertionError(f"{name} is not deleted")

    def discover(self):
        """Every kind of object that can be listed: its name in paths, its path, whether it is of
        a namespace, and what it is called."""
        paths = ["/api/v1"]
        for group in self.get("/apis")["groups"]:
            paths.append("/apis/" + group["preferredVersion"]["groupVersion"])
        for path in paths:
            for resource in self.get(path)["resources"]:
                if "list" in resource["verbs"]:
                    yield resource["name"], path, resource["namespaced"], resource["kind"]

    def list(self, plural, path, namespace=None, labels=""):
        within = f"/namespaces/{namespace}" if namespace else ""
        query = urllib.parse.urlencode({"labelSelector": labels})
        return self.get(f"{path}{within}/{plural}?{query}")["items"]

    def objects(self, namespace):
        """All objects of a namespace, and all that are of none, as (kind, namespace, name): object."""
        found = {}
        for plural, path, namespaced, kind in self.kinds:
            # The same events are found as of v1 and of events.k8s.io; they expire by themselves.
            if kind == "Event":
                continue
            for item in self.list(plural, path, namespace if namespaced else None):
                about = item["metadata"]
                found[kind, about.get("namespace"), about["name"]] = item
        return found

    def path_of(self, api, kind, namespace):
        path = f"/api/{api}" if "/" not in api else f"/apis/{api}"
        for plural, at, namespaced, known in self.kinds:
            if (at, known) == (path, kind):
                return f"{path}/namespaces/{namespace}/{plural}" if namespaced else f"{path}/{plural}"
        raise AssertionError(f"the API server has no {kind} of {api}")
