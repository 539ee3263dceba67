"""No upgrade opens a release by accident: it keeps its credentials and TLS, and its load balancer stays private until then."""

import contextlib
import json

import pages
from controlplane import Refused, wait_for
from helm import RELEASES, RESTRICTED, Site, expect

# The values that turn each protection on, and those that turn it off. A token cannot stand beside a policy.
BESIDES_THE_TOKEN = {
    "auth.oidc": ("auth.oidc.issuer=https://id.example,auth.oidc.audience=hyc", "auth.oidc.issuer=,auth.oidc.audience="),
    "auth.policy": ("auth.policy.existingSecret=policy", "auth.policy.existingSecret="),
    "auth.peerToken": ("auth.peerToken.existingSecret=peers", "auth.peerToken.existingSecret="),
    "tls.client.caKey": ("tls.client.caKey=ca.crt", "tls.client.caKey="),
    "tls.client": ("tls.client.existingSecret=tls", "tls.client.existingSecret="),
    "tls.mgmt.caKey": ("tls.mgmt.caKey=ca.crt", "tls.mgmt.caKey="),
    "tls.mgmt": ("tls.mgmt.existingSecret=tls", "tls.mgmt.existingSecret="),
    "tls.peer": ("tls.peer.existingSecret=tls", "tls.peer.existingSecret="),
}
TOKEN = ["--set", "auth.token.value=a-token"]
BALANCER = ["--set", "service.client.type=LoadBalancer"]


def install_last_release(site: Site, *options: str) -> None:
    site.make_namespace(RESTRICTED)
    site.helm("install", "hyc", site.chart_of(RELEASES[-1]), "--namespace", site.namespace, *options)


def variables(site: Site) -> list[str]:
    return [it["name"] for it in site.stateful_set()["spec"]["template"]["spec"]["containers"][0]["env"]]


def is_private(site: Site) -> bool:
    return "10.0.0.0/8" in site.service()["spec"].get("loadBalancerSourceRanges", [])


def finish_rollout(site: Site) -> None:
    """No kubelet runs here, so a rollout waits for its first pod. Pods that are deleted return as the new revision."""
    revision = site.settled(5)["status"]["updateRevision"]
    for name, pod in site.pods().items():
        if pod["metadata"]["labels"]["controller-revision-hash"] != revision:
            with contextlib.suppress(Refused):
                site.server.delete(f"/api/v1/namespaces/{site.namespace}/pods/{name}")
    wait_for("the rollout to end", lambda: site.stateful_set()["status"].get("updatedReplicas") == 5)


def opens_only_with_required_credentials(site: Site) -> None:
    """Protection: only credentials that pods require open the load balancers of a new release."""
    site.make_namespace(RESTRICTED)
    issuer = f"{BESIDES_THE_TOKEN['auth.oidc'][0]},auth.peerToken.existingSecret=peers"
    certificates = "tls.client.existingSecret=tls,tls.client.caKey=ca.crt,tls.mgmt.existingSecret=tls,tls.mgmt.caKey=ca.crt"
    for values, kept_private in {
        "replicaCount=5": ["client", "mgmt"],
        "auth.token.value=t": [],
        "auth.token.existingSecret=t,auth.token.from=environment": [],
        issuer: [],
        certificates: ["mgmt"],
        f"{certificates},tls.client.clientAuth=request": ["client", "mgmt"],
        "tls.client.existingSecret=tls": ["client", "mgmt"],
        "auth.peerToken.existingSecret=peers": ["client", "mgmt"],
        "auth.token.value=t,auth.mode=accept": ["client", "mgmt"],
        "auth.token.value=t,extraEnv[0].name=HYPERCACHE_AUTH_MODE,extraEnv[0].value=accept": ["client", "mgmt"],
        f"{issuer},auth.policy.existingSecret=unknown": ["client", "mgmt"],
    }.items():
        options = [*BALANCER, "--set", f"service.mgmt.type=LoadBalancer,{values}", "--dry-run=server", "--output=json"]
        release = json.loads(site.install(*options))
        named = [it for it in ("client", "mgmt") if f"OF service.{it} ADMITS ONLY PRIVATE" in release["info"]["notes"]]
        expect(f"private with {values}", (named, release["manifest"].count("10.0.0.0/8")), (kept_private, len(kept_private)))


def stays_private_during_a_rollout(site: Site) -> None:
    """Protection: however often an upgrade is repeated, the load balancer opens only when the last pod has the token."""
    site.make_namespace(RESTRICTED)
    site.install(*BALANCER)
    site.expect_pods(5)
    for _ in range(2):
        site.upgrade(*BALANCER, *TOKEN)
        expect("private beside old pods", is_private(site), True)
    finish_rollout(site)
    site.upgrade(*BALANCER, *TOKEN)
    expect("private after the rollout", is_private(site), False)
    for size in "3Gi", "4Gi":
        site.upgrade(*BALANCER, *TOKEN, "--set", f"resources.limits.memory={size}")
        expect("private in a later rollout", is_private(site), False)


def keeps_a_forgotten_token(site: Site) -> None:
    """Protection: an upgrade that forgets the last release's token is refused, and its Secret stays."""
    install_last_release(site, *TOKEN, "--set", "auth.token.from=environment")
    site.expect_refused(BALANCER, "allowRemoval={auth.token}", "--reuse-values")
    site.expect_refused([*BALANCER, "--set", "allowRemoval={tls.peer}"], "allowRemoval={auth.token}")
    expect("the Secret is there", site.find("/api/v1/{}/secrets/hyc-hypercache-auth") is not None, True)
    site.upgrade(*TOKEN, *BALANCER)
    expect("the load balancer is private", is_private(site), False)
    site.expect_refused(BALANCER, "allowRemoval={auth.token}")
    site.upgrade(*BALANCER, "--set", "allowRemoval={auth.token}")
    expect("the load balancer is private", is_private(site), True)


def removes_only_what_is_named(site: Site) -> None:
    """Protection: each other kind of credentials and TLS leaves the last release only by its name."""
    install_last_release(site, *(word for on, _ in BESIDES_THE_TOKEN.values() for word in ("--set", on)))
    site.expect_refused(BALANCER, f"allowRemoval={{{','.join(sorted(BESIDES_THE_TOKEN))}}}")
    for name, (_, off) in BESIDES_THE_TOKEN.items():
        site.expect_refused(["--reuse-values", "--set", off], f"allowRemoval={{{name}}}")
        site.upgrade("--reuse-values", "--set", off, "--set", f"allowRemoval={{{name}}}")
    expect("variables that are left", [it for it in variables(site) if any(word in it for word in ("TLS", "TOKEN", "AUTH", "OIDC"))], [])


def finds_pods_without_their_stateful_set(site: Site) -> None:
    """Protection: a forgotten token is also refused if the name is forgotten too, or if the pods are orphans."""
    named = ["--set", "nameOverride=cache"]
    site.make_namespace(RESTRICTED)
    site.install(*TOKEN, *named)
    site.expect_pods(5, "hyc-cache")
    site.expect_refused(BALANCER, "allowRemoval={auth.token}")
    site.server.delete(f"/apis/apps/v1/namespaces/{site.namespace}/statefulsets/hyc-cache?propagationPolicy=Orphan")
    wait_for("the StatefulSet to be gone", lambda: not site.stateful_set("hyc-cache"))
    site.expect_refused(named, "allowRemoval={auth.token}")
    site.upgrade("--reuse-values")


def follows_the_manual(site: Site) -> None:
    """Protection: the manual's steps add and remove tokens, twice, and the load balancer is private while any pod may lack them."""
    install_last_release(site, *BALANCER)
    upgrades = [pages.words(it.text) for it in pages.commands(pages.ROOT / "docs/kubernetes.md") if it.text.startswith("helm upgrade")]
    accept, require, *removal = (words[words.index("--reuse-values") :] for words in upgrades)
    for _ in range(2):
        seen = []
        for options in accept, require, require, *removal:
            notes = site.upgrade(*options)
            finish_rollout(site)
            seen.append(("HYPERCACHE_AUTH_TOKEN_FILE" in variables(site), is_private(site), "is not refused" in notes))
        tokens, private, warned = (list(it) for it in zip(*seen, strict=True))
        expect("pods have the token", tokens, [True, True, True, True, False, False])
        expect("the load balancer is private", private, [True, True, False, True, True, True])
        expect("warned of allowRemoval", warned, [False, False, False, False, True, False])


def reads_the_policy(site: Site) -> None:
    """Protection: a policy opens a load balancer only if its Secret is there and admits no stranger."""
    site.make_namespace(RESTRICTED)
    site.install(*BALANCER, "--set", "auth.policy.existingSecret=policy,auth.peerToken.existingSecret=peers")
    expect("private without the Secret", is_private(site), True)
    secrets = f"/api/v1/namespaces/{site.namespace}/secrets"
    site.server.post(secrets, {"metadata": {"name": "policy"}})
    tokens = "tokens: [{id: a, token: a-token, scopes: [read]}]\n"
    for policy, expected in (tokens, False), (tokens + "allow_anonymous: true", True), ("tokens: [", True):
        site.server.patch(f"{secrets}/policy", {"stringData": {"policy.yaml": policy}})
        site.upgrade("--reuse-values")
        expect(f"private with {policy!r}", is_private(site), expected)


CASES = [
    opens_only_with_required_credentials,
    stays_private_during_a_rollout,
    keeps_a_forgotten_token,
    removes_only_what_is_named,
    finds_pods_without_their_stateful_set,
    follows_the_manual,
    reads_the_policy,
]
