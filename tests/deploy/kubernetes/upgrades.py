"""The upgrade from the last release and its rollback: from each install of its manual, with and without --reuse-values."""

import itertools
import re
from collections.abc import Callable, Iterator

from helm import RELEASES, RESTRICTED, Site, expect
from pods import State
from running import IMAGE, LAST, THIS, Running, set_values
from three_pods import VALUES as THREE_PODS

# The number of pods, and the options. Only the second keeps the token that running pods get here.
INSTALLS = {
    "the defaults": (5, set_values(auth__token__value="")),
    "the README's install": (3, [*THREE_PODS]),
}
# This machine cannot reserve their CPUs and memory.
SHARED = set_values(cpuPinning__enabled="false", resources__requests__cpu="50m", resources__requests__memory="256Mi")
REUSE = ["--reuse-values"]


def addresses(site: Site) -> dict[str, str]:
    """What the pods are told of their names and of their placement."""
    (container,) = site.stateful_set()["spec"]["template"]["spec"]["containers"]
    told = (it for it in container["env"] if re.search("_(ADDR|SEEDS|HOST|PORTS|PLACEMENT)$", it["name"]))
    return {it["name"]: it["value"].replace("$(POD_NAMESPACE)", site.namespace) for it in told}


def keeps_addresses(site: Site, count: int, installed: list[str], upgraded: list[str]) -> None:
    site.make_namespace(RESTRICTED)
    chart = site.chart_of(RELEASES[-1])
    site.helm("install", "hyc", chart, "--namespace", site.namespace, *(it.replace(site.folder, chart) for it in installed))
    revision, before, objects = site.settled(count)["status"]["updateRevision"], addresses(site), site.made({})
    site.upgrade(*upgraded)
    expect("another revision", site.settled(count)["status"]["updateRevision"] != revision, True)
    expect("addresses", addresses(site), before)
    expect("objects", site.made({}), objects)
    site.upgrade(*REUSE, "--set", "service.mgmt.type=LoadBalancer,service.mgmt.loadBalancerSourceRanges={10.1.0.0/16}")
    expect("a value that it lacked", site.service("hyc-hypercache-mgmt")["spec"]["loadBalancerSourceRanges"], ["10.1.0.0/16"])
    site.helm("rollback", "hyc", "1", "--namespace", site.namespace)
    expect("revision rolled back to", site.settled(count)["status"]["updateRevision"], revision)


def keeps_data(site: Running, count: int, installed: list[str], upgraded: list[str]) -> str:
    chart, site.chart = site.chart, site.last / "chart" / "hypercache"
    site.start(count, *SHARED, *installed, *set_values(image__tag=LAST))
    site.await_size(count)
    site.chart = chart
    state = State(site)
    state.write(LAST)

    def arrive_at(tag: str) -> None:
        site.await_size(count)
        expect("images", {pod["spec"]["containers"][0]["image"] for pod in site.pods().values()}, {f"{IMAGE}:{tag}"})
        state.check()

    with site.load() as load:
        if upgraded == REUSE:
            Site.upgrade(site, *REUSE, *set_values(image__tag=THIS))
        else:
            site.upgrade(*SHARED, *upgraded)
        arrive_at(THIS)
        load.check()
        state.write(THIS)
        site.helm("rollback", "hyc", "--namespace", site.namespace)
        arrive_at(LAST)
        return load.check()


def cases(check: Callable[..., str | None], kept: str) -> Iterator[Callable[[Site], str | None]]:
    for number, (name, reuses) in enumerate(itertools.product(INSTALLS, (True, False))):
        count, options = INSTALLS[name]

        def case(site: Site, given: tuple = (count, options, REUSE if reuses else options)) -> str | None:
            return check(site, *given)

        case.__name__ = f"upgrade_{number}"
        case.__doc__ = f"From {name} of the last release, an upgrade {'with' if reuses else 'without'} --reuse-values and its rollback keep {kept}."
        yield case


WITHOUT_MACHINES = list(cases(keeps_addresses, "the objects and addresses"))
SIDE_BY_SIDE = list(cases(keeps_data, "what each release wrote"))
