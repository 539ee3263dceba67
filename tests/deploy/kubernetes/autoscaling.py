"""Helm beside the autoscaler: no upgrade or rollback may stop the pods that it added.

No pod runs here, so there is no load. The real autoscaler adds pods because its minimum is raised for a moment.
"""

import contextlib

from controlplane import wait_for
from helm import RESTRICTED, expect, expect_stayed

NAME = "hyc-hypercache"
ON = ("--set", "autoscaling.enabled=true")
# A change of polling, which autoscaling on CPU turns off, would replace the pods.
NO_POLLING = ("--set", "settings.HYPERCACHE_BUSY_POLL=0")
WARNING = "This revision stores the number of pods"


def autoscaler_of(site):
    return f"/apis/autoscaling/v2/namespaces/{site.namespace}/horizontalpodautoscalers/{NAME}"


def scale_out(site, count):
    before = site.server.get(autoscaler_of(site))
    site.server.patch(autoscaler_of(site), {"spec": {"minReplicas": count}})
    site.settled(count)
    # With the field managers as they were, so that Helm 4 sees no change by hand.
    managers = {"managedFields": before["metadata"]["managedFields"]}
    site.server.patch(autoscaler_of(site), {"spec": {"minReplicas": before["spec"]["minReplicas"]}})
    site.server.patch(autoscaler_of(site), {"metadata": managers})


@contextlib.contextmanager
def keeping(site, count):
    """That the pods are the same afterwards. The autoscaler would soon hide a drop from their number."""
    before = site.expect_pods(count)
    yield
    expect("spec.replicas", site.stateful_set()["spec"]["replicas"], count)
    expect_stayed(before, site.expect_pods(count))


def change(site, values):
    return site.upgrade("--reuse-values", "--set", values)


def roll_back(site, *revision):
    site.helm("rollback", "hyc", *revision, "--namespace", site.namespace)


def expect_safe_rollbacks(site, count):
    """That two more pods outlast an upgrade, its rollback, and the rollback of that."""
    scale_out(site, count + 2)
    with keeping(site, count + 2):
        expect("warned of", WARNING in change(site, "minReadySeconds=11"), False)
        for seconds in (10, 11):
            roll_back(site)
            expect("minReadySeconds", site.stateful_set()["spec"]["minReadySeconds"], seconds)


def install_storing_release(site):
    """Its second revision has both the autoscaler and spec.replicas."""
    site.make_namespace(RESTRICTED)
    site.install(*NO_POLLING)
    expect("warned of", WARNING in site.upgrade(*ON), True)
    scale_out(site, 7)


def rolls_back(site):
    """Autoscaling: an install reaches replicaCount, and upgrades and rollbacks keep the added pods."""
    site.make_namespace(RESTRICTED)
    site.install(*ON)
    site.settled(5)
    expect_safe_rollbacks(site, 7)


def is_turned_off(site):
    """Autoscaling: turning it off and rolling that back keep the pods, and replicaCount then sets their number."""
    site.make_namespace(RESTRICTED)
    site.install(*ON, *NO_POLLING)
    scale_out(site, 9)
    with keeping(site, 9):
        change(site, "autoscaling.enabled=false,replicaCount=9")
        roll_back(site)
        change(site, "autoscaling.enabled=false,replicaCount=9")
    for count in (8, 10):
        change(site, f"replicaCount={count}")
        site.settled(count)
        spec = site.server.get(autoscaler_of(site))["spec"]
        expect("bounds", (spec["minReplicas"], spec["maxReplicas"]), (count, count))


def refuses_to_stop_several_pods(site):
    """Autoscaling: values that would stop several pods at once are refused, and one pod at a time is taken."""
    install_storing_release(site)
    with keeping(site, 7):
        for values, name in [("autoscaling.enabled=false", "replicaCount"), ("autoscaling.maxReplicas=5", "maxReplicas")]:
            done = site.attempt("upgrade", "hyc", site.folder, "--namespace", site.namespace, "--reuse-values", "--set", values)
            expect(f"{values} is refused ({done.stderr.strip()})", f"{name}=5 would stop 2 of the 7 pods" in done.stderr, True)
    change(site, "autoscaling.enabled=false,replicaCount=6")
    site.settled(6)
    change(site, "replicaCount=5")
    site.settled(5)


def is_turned_on(site):
    """Autoscaling: turning it on and rolling that back keep the pods, and Helm warns of the stored number."""
    site.make_namespace(RESTRICTED)
    site.install(*NO_POLLING)
    with keeping(site, 5):
        for _ in range(2):
            expect("warned of", WARNING in site.upgrade(*ON), True)
        roll_back(site, "1")
        roll_back(site, "2")
    scale_out(site, 7)
    with keeping(site, 7):
        site.upgrade(*ON)


def goes_back_by_an_upgrade(site):
    """Autoscaling: an upgrade from a revision that stores the number, one back to its values and one forward again keep the pods."""
    install_storing_release(site)
    with keeping(site, 7):
        site.upgrade("--reuse-values")
    scale_out(site, 9)
    with keeping(site, 9):
        earlier = site.home / "earlier.yaml"
        earlier.write_text(site.helm("get", "values", "hyc", "--namespace", site.namespace, "--revision", "2", "--output", "yaml"))
        site.upgrade("--reset-values", "--values", str(earlier))
        site.upgrade("--reuse-values")


def is_handed_over_by_an_install(site):
    """Autoscaling: a release that stores the number and is installed again over its objects keeps its pods in rollbacks."""
    newer, site.program = site.program, site.program.with_name("helm3")
    install_storing_release(site)
    site.program = newer
    with keeping(site, 7):
        expect("warned of", WARNING in site.upgrade("--reuse-values"), True)
        site.server.delete(f"/api/v1/namespaces/{site.namespace}/secrets?labelSelector=owner%3Dhelm,name%3Dhyc")
        expect("warned of", WARNING in site.install(*ON), False)
    expect_safe_rollbacks(site, 7)


def adopts_orphans(site):
    """Autoscaling: a StatefulSet that is made anew for larger volumes keeps the added pods."""
    site.make_namespace(RESTRICTED)
    site.install(*ON, "--set", "snapshots.enabled=true")
    scale_out(site, 9)
    with keeping(site, 9):
        site.server.delete(f"/apis/apps/v1/namespaces/{site.namespace}/statefulsets/{NAME}?propagationPolicy=Orphan")
        wait_for("the StatefulSet to be gone", lambda: not site.stateful_set())
        change(site, "snapshots.size=8Gi")


def is_handed_over_by_an_upgrade(site):
    """Autoscaling: after an upgrade of a scaled release that stores the number, rollbacks keep the pods."""
    install_storing_release(site)
    with keeping(site, 7):
        site.upgrade("--reuse-values")
        done = site.attempt("rollback", "hyc", "--namespace", site.namespace)
        expect(f"the rollback to that revision is refused ({done.stderr.strip()})", ".spec.replicas" in done.stderr, True)
        site.upgrade("--reuse-values")
    expect_safe_rollbacks(site, 7)


def is_handed_over_beforehand(site):
    """Autoscaling: if another field manager holds the number first, the revision that turns it on is safe too."""
    site.make_namespace(RESTRICTED)
    site.install(*NO_POLLING)
    with keeping(site, 5):
        claim = {"apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": {"name": NAME}, "spec": {"replicas": 5}}
        path = f"/apis/apps/v1/namespaces/{site.namespace}/statefulsets/{NAME}?fieldManager=handover"
        site.server.ask("PATCH", path, claim, "application/apply-patch+yaml")
        expect("warned of", WARNING in site.upgrade(*ON), False)
        roll_back(site)
        roll_back(site)
    expect_safe_rollbacks(site, 5)


def is_synced_without_helm(site):
    """Autoscaling: with omitReplicas, applying the rendered chart again, as Argo CD does, keeps the autoscaler's pods."""
    site.make_namespace(RESTRICTED)
    places = {"serviceaccount": "api/v1", "statefulset": "apis/apps/v1", "horizontalpodautoscaler": "apis/autoscaling/v2"}

    def sync():
        for kind, api in places.items():
            manifest = site.template(*ON, "--set", "autoscaling.omitReplicas=true", "--show-only", f"templates/{kind}.yaml")
            path = f"/{api}/namespaces/{site.namespace}/{kind}s/{NAME}?fieldManager=sync&force=true"
            site.server.ask("PATCH", path, manifest.encode(), "application/apply-patch+yaml")

    sync()
    scale_out(site, 7)
    with keeping(site, 7):
        sync()
    (container,) = site.stateful_set()["spec"]["template"]["spec"]["containers"]
    fields = (it.get("valueFrom", {}).get("resourceFieldRef") for it in container["env"])
    expect("the divisors that the API server keeps", [it["divisor"] for it in fields if it], ["1", "1"])


CASES = [
    is_synced_without_helm,
    rolls_back,
    is_turned_off,
    refuses_to_stop_several_pods,
    is_turned_on,
    goes_back_by_an_upgrade,
    is_handed_over_by_an_install,
    adopts_orphans,
]
# These need server-side apply.
CASES_OF_HELM_4 = [is_handed_over_by_an_upgrade, is_handed_over_beforehand]
