"""Lists what programs can rely on, one fact per line, by asking a running binary and reading its tree."""

import contextlib
import json
import re
import tempfile

from launch import Node, Text, cluster, help_text
from nodes import REDIS_CLUSTER, Cluster, until

KEY = "/v1/cache/k"
JSON = {"Accept": "application/json"}
BODIES = {
    "/batch/get": '{"keys":["k","missing",""]}',
    "/batch/put": '{"items":[{"key":"k","value":"1","ttl_ms":3600000},{"key":""}]}',
    "/batch/delete": '{"keys":["k",""]}',
    "/invalidate": '{"tags":["t"]}',
}
QUERIES = {
    "/debug/pprof/profile": "?seconds=1",
    "/debug/pprof/flamegraph": "?seconds=1",
    "/v1/me/can": "?capability=cache.read",
    "/dist/owners": "?key=k",
}
CLUSTER_REQUESTS = ["INFO", "MYID", "MYSHARDID", "NODES", "SHARDS", "SLOTS", "KEYSLOT k"]
# How the body is framed is the server's choice.
FRAMING = {"content-length", "transfer-encoding", "connection", "date"}


def describe(binary, tree, recorded=frozenset()):
    """Some fields appear only after certain traffic. It waits for those of them that are in `recorded`."""
    facts = {*command_line(binary), *chart(tree), *cluster_mode(binary)}
    with cluster(binary, 3) as (node, *_):
        # On a busy machine the cores are soon unpinned, and lose a field.
        facts.update(exchange(node, "mgmt", "GET", "/stats/cores"))
        facts.update(client_api(node))
        facts.update(redis(node), memcached(node, tree))
        until("a client is sampled", lambda: is_client_sampled(node))
        facts.update(management(node, tree))
        # The caller reports what is still missing.
        with contextlib.suppress(AssertionError):
            until("the recorded fields appear", lambda: not look_again(node, facts, recorded))
        facts.update(metrics(node))
        facts.update(exchange(node, "peer", "GET", "/health"))
        facts.update(exchange(node, "peer", "POST", "/dist/drain"))
    return facts


def command_line(binary):
    text = help_text(binary)
    for names in re.findall(r"^  (-[-\w]+(?:, [-\w]+)?)", text, re.MULTILINE):
        for name in names.split(", "):
            yield f"{'flag' if name.startswith('-') else 'setting'} {name}"
    for command in re.findall(r"^  ([a-z]+)  +\S", text, re.MULTILINE):
        yield f"command hypercache {command}"
        for flag in set(re.findall(r"^ +(?:-\w, )?(--[-\w]+)", help_text(binary, command), re.MULTILINE)):
            yield f"command hypercache {command} {flag}"


def fields(value, path=""):
    """The path and the JSON type of everything in a document."""
    if isinstance(value, dict):
        for name, inner in value.items():
            yield from fields(inner, f"{path}.{name}")
    elif isinstance(value, list):
        yield f"{path} array"
        for inner in value:
            yield from fields(inner, f"{path}[]")
    elif value is not None:
        yield f"{path} { {bool: 'boolean', str: 'string'}.get(type(value), 'number') }"


def exchange(node, listener, method, target, body=None, headers=None, fails=False):
    response, content = node.http(listener, method, target, body, headers)
    # A later release may accept what this one refuses.
    if response.status >= 400 and not fails:
        return
    request = f"{listener} {method} {target}{' (JSON)' if headers else ''}"
    yield f"route {request} {response.status}"
    for name in {name.lower() for name in response.headers} - FRAMING:
        yield f"header {request} {name}"
    if content and response.getheader("Content-Type", "").startswith("application/json"):
        for field in fields(json.loads(content)):
            yield f"field {request} {field}"


def client_api(node):
    document = node.http("api", "GET", "/v1/openapi.yaml")[1].decode()
    for name, place in re.findall(r"name: ([-\w]+),?\s+in: (query|header)", document):
        yield f"parameter {place} {name}"
    paths = document.partition("\npaths:\n")[2].partition("\ncomponents:")[0]
    for path, operations in re.findall(r"^  (/\S*):\n((?:(?!  /).*\n?)*)", paths, re.MULTILINE):
        target = path.format(key="k", namespace="shop") + QUERIES.get(path, "")
        body = next((body for end, body in BODIES.items() if path.endswith(end)), "1")
        for method in re.findall(r"^    (get|head|put|patch|post|delete):", operations, re.MULTILINE):
            for key in (KEY, "/v1/ns/shop/cache/k"):
                node.http("api", "PUT", f"{key}?ttl=1h", "1", {"X-Cache-Consistency": "ALL"})
            query = "?ttl=1h" if method in ("put", "patch") else ""
            yield from exchange(node, "api", method.upper(), target + query, body if method[0] == "p" else None)
    node.http("api", "PUT", f"{KEY}?ttl=1h", "1", {"X-Cache-Consistency": "ALL"})
    yield from exchange(node, "api", "GET", KEY, headers=JSON)
    yield from exchange(node, "api", "GET", f"{KEY}?_=123")
    yield from exchange(node, "api", "GET", "/v1/cache/missing", fails=True)
    yield from exchange(node, "api", "PUT", f"{KEY}?ttl=soon", "1", fails=True)


def send_traffic(node):
    """Something for each top list, and an item that expires."""
    for _ in range(10):
        node.http("api", "PUT", "/v1/ns/shop/cache/k?ttl=1h", "1" * 4000)
        node.http("api", "GET", "/v1/ns/shop/cache/missing:1")
        node.redis("GET", "k")
    node.http("api", "PUT", "/v1/cache/brief?ttl=1ms", "1", {"X-Cache-Consistency": "ALL"})


def look_again(node, facts, recorded):
    """After more traffic, adds to `facts` what the management routes show that lack a recorded field. Returns those routes."""
    targets = {fact.split()[3] for fact in recorded - facts if fact.startswith("field mgmt GET ")}
    for target in targets:
        send_traffic(node)
        facts.update(exchange(node, "mgmt", "GET", target))
    return targets


def is_client_sampled(node):
    """The top lists have all their fields only once such a request has been sampled."""
    send_traffic(node)
    usage = json.loads(node.http("mgmt", "GET", "/debug/usage")[1])
    hot_keys = json.loads(node.http("mgmt", "GET", "/debug/hotkeys")[1])["keys"]
    has_namespace = any(key.get("namespace") for key in hot_keys)
    return has_namespace and usage["hot_keys"] and any(client["identity"] for client in usage["clients"])


def management(node, tree):
    """The management listener does not describe itself, so its paths come from the route table."""
    tables = "".join(file.read_text().partition("#[cfg(test)]")[0] for file in tree.glob("src/**/routes.rs"))
    paths = sorted(set(re.findall(r'"(/[-a-z/]*)"', tables)))
    assert "/metrics" in paths, "the route table of the management listener has moved"
    posts = [path for path in paths if node.http("mgmt", "HEAD", path)[0].status == 405]
    for path in paths:
        if path not in posts:
            yield from exchange(node, "mgmt", "GET", path + QUERIES.get(path, ""))
    for path in posts:
        yield from exchange(node, "mgmt", "POST", path)
    yield from exchange(node, "mgmt", "GET", "/metrics?format=prometheus")


def metrics(node):
    text = node.http("mgmt", "GET", "/metrics")[1].decode()
    for name, kind in re.findall(r"^# TYPE (\S+) (\S+)", text, re.MULTILINE):
        yield f"metric {name} {kind}"
    for name, labels in re.findall(r"^(\w+)\{(.*)\}", text, re.MULTILINE):
        for label in re.findall(r'(?:^|,)(\w+)="', labels):
            yield f"label {name} {label}"


def redis(node):
    for name, *_ in node.redis("COMMAND"):
        yield f"command redis {name.upper()}"
    for name in re.findall(r"^(\w+):", node.redis("INFO"), re.MULTILINE):
        yield f"field redis INFO {name}"


def cluster_mode(binary):
    with (
        tempfile.TemporaryDirectory() as work,
        Cluster(binary, work, [2], redis_cluster=True, HYPERCACHE_PLACEMENT="slots") as nodes,
        Text(nodes.address(1, REDIS_CLUSTER)) as client,
    ):
        for request in CLUSTER_REQUESTS:
            if not str(client("CLUSTER", *request.split())).startswith("-"):
                yield f"command redis CLUSTER {request.split()[0]}"
        for name in re.findall(r"^(\w+):", client("CLUSTER", "INFO"), re.MULTILINE):
            yield f"field redis CLUSTER INFO {name}"
        _, _, _, (primary,) = client("CLUSTER", "SHARDS")[0]
        yield from (f"field redis CLUSTER SHARDS {name}" for name in primary[::2])
        yield from metrics(Node(nodes, 1))


def memcached(node, tree):
    """memcached's protocol cannot list its commands: try every word of the sources' strings."""
    sources = "".join(file.read_text() for file in tree.glob("src/protocols/memcached/**/*.rs"))
    for line in node.memcached("stats")[:-1]:
        yield f"field memcached stats {line.split()[1]}"
    for word in sorted(set(re.findall(r'"([a-z_]+)"', sources))):
        # A known command may answer ERROR too, if it lacks arguments.
        forms = ("", " k", " k 1", " k 0 0 1\r\n1", " k 0 0 1 1\r\n1", " 1")
        if any(node.memcached(word + form)[:1] != ["ERROR"] for form in forms):
            yield f"command memcached {word}"


def chart(tree):
    folder = tree / "chart" / "hypercache"
    schema = json.loads((folder / "values.schema.json").read_text())

    def values(inner, path):
        inner = schema.get("definitions", {}).get(inner.get("$ref", "").rpartition("/")[2], inner)
        yield from (f"value {path[1:]}={choice}" for choice in inner.get("enum", []))
        yield from (f"value {path[1:]}.{name}" for name in inner.get("propertyNames", {}).get("enum", []))
        for name, property_ in inner.get("properties", {}).items():
            yield f"value {f'{path}.{name}'[1:]}"
            yield from values(property_, f"{path}.{name}")

    yield from values(schema, "")
    for name in re.findall(r"- alert: (\w+)", (folder / "files" / "alerts.yaml").read_text()):
        yield f"alert {name}"
