"""The install of three large pods, one in each zone: its rollout, and its growth to six and nine."""

import json

import redis
from cluster_mode import KEYS, connect, restart_under_load
from controlplane import condition
from helm import expect, expect_stayed
from load import Client
from pods import ZONE, place, zone_label
from running import NODE, TOKEN, Running, manage, metrics_of, set_values

VALUES = [word for name in ("recommended", "three-pods") for word in ("--values", f"chart/hypercache/examples/{name}.yaml")]
# This machine cannot reserve the CPUs and the memory of nine such pods. They keep their four cores.
SHARED = set_values(
    cpuPinning__enabled="false", resources__requests__cpu="50m", resources__requests__memory="256Mi", settings__HYPERCACHE_CORES=4
)
ZONES = "abc"


def zone_of(ordinal):
    return ZONES[ordinal % len(ZONES)]


def schedule(site, ordinals):
    for ordinal in ordinals:
        place(site, [ordinal], zone_label(site), zone_of(ordinal))


def schedule_replacements(site, before):
    """Puts each pod of a rollout into the zone of the pod that it replaces."""
    for ordinal in reversed(range(len(before))):
        site.wait(f"pod {ordinal} to be another", lambda at=ordinal: (pod := site.pod(at)) and pod["metadata"]["uid"] not in before)
        schedule(site, [ordinal])


def await_zones(site, count):
    """Until so many pods own the keys. Each key must then have a copy in each zone."""
    zones = {f"hyc-hypercache-{ordinal}": zone_of(ordinal) for ordinal in range(count)}

    def zones_are_known():
        found = json.loads(manage(site.pod(0), "/cluster/partitions"))
        return dict(zip(found["members"], found.get("zones") or [], strict=False)) == zones and site.has_settled(count)

    site.await_size(count)
    site.wait("the owners to have their zones", zones_are_known)
    client = Client(site.pod(0)["status"]["podIP"], 8080, TOKEN)
    for key in range(KEYS):
        owners = json.loads(client.insist("GET", f"/v1/owners/{key}")[1])["owners"]
        expect(f"zones of key {key}", sorted(zones[owner] for owner in owners), list(ZONES))


def await_local_map(site, count):
    """Until the Service gives a cluster client each core of the machine's zone, and no other. That is the last pod's zone."""
    near = [site.pod(it)["status"]["podIP"] for it in range(count) if zone_of(it) == zone_of(count - 1)]

    def is_local():
        with connect(site) as client:
            return sorted(it.host for it in client.get_primaries()) == sorted(4 * near)

    site.wait("a map of the client's zone", is_local)


def forwards(pod):
    """Whether a pod passes on any write or read of a plain client."""

    def counts():
        return [metrics_of(pod)[f"hypercache_dist_forward_{verb}_total"] for verb in ("set", "get")]

    before = counts()
    with redis.Redis(pod["status"]["podIP"], password=TOKEN) as client:
        for key in (f"plain-{number}" for number in range(KEYS)):
            client.set(key, key)
            expect(key, client.get(key), key.encode())
    return counts() != before


def rolls_and_grows(site):
    """Three large pods forward nothing, serve stock clients in a rollout, and grow to six and nine without one."""
    label = zone_label(site)
    site.stack.callback(site.server.patch, NODE, {"metadata": {"labels": {label: None, ZONE: None}}})
    with site.cordoned():
        site.install(*VALUES, *SHARED, *set_values(cluster__zoneLabel=label))
        schedule(site, range(3))
        await_zones(site, 3)
        await_local_map(site, 3)
        site.wait("no pod to forward", lambda: not any(map(forwards, site.pods().values())))

        clients = [connect(site), redis.Redis(site.client_of()[0], password=TOKEN)]
        seconds = restart_under_load(site, clients, 3, schedule_replacements)
        await_zones(site, 3)

        revision = site.stateful_set()["status"]["updateRevision"]
        with site.load() as load:
            for count in (6, 9):
                pods = site.pods()
                site.upgrade("--reuse-values", *set_values(replicaCount=count))
                schedule(site, range(len(pods), count))
                await_zones(site, count)
                await_local_map(site, count)
                expect_stayed(pods, site.pods())
            expect("one of nine pods forwards", forwards(site.pod(0)), True)
            # An upgrade that scales keeps any list of seeds. The next one shows whether the values do.
            site.upgrade("--reuse-values")
            expect("the pods' revision", site.settled(9)["status"]["updateRevision"], revision)
            return f"the rollout: {len(seconds)} reads and writes, no error; the growth: {load.check()}"


def keeps_locks_while_the_seeds_restart(site: Running) -> str:
    """Three pods grow to six, and the first three restart together without granting a held lock."""

    def granted(pod: dict) -> int:
        with redis.Redis(pod["status"]["podIP"], password=TOKEN) as client:
            return sum(bool(client.set(f"lock-{number}", 1, nx=True, ex=890)) for number in range(KEYS))

    def successor(ordinal: int) -> dict | None:
        pod = site.pod(ordinal)
        return pod if pod and pod["metadata"]["uid"] not in before and condition(pod, "Ready") else None

    site.start(3, *VALUES, *SHARED, *set_values(settings__HYPERCACHE_CORES=1, minReadySeconds=0))
    expect("free locks that are granted", granted(site.pod(0)), KEYS)
    site.upgrade("--reuse-values", *set_values(replicaCount=6))
    site.await_size(6)
    before = site.uids()
    for ordinal in range(3):
        site.server.delete(f"/api/v1/namespaces/{site.namespace}/pods/hyc-hypercache-{ordinal}")
    for ordinal in range(3):
        pod = site.wait(f"pod {ordinal} to be ready again", lambda at=ordinal: successor(at))
        expect("held locks that are granted", granted(pod), 0)
        expect("it has founded a cluster", '"epoch":1,' in site.log(ordinal), False)
    site.await_size(6)
    return f"{KEYS} locks"


# The first cordons the machine and changes its labels.
ONE_AT_A_TIME = [rolls_and_grows, keeps_locks_while_the_seeds_restart]
