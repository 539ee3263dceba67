"""The chart among registries, OpenShift, network policies and its last release.

HELM=… python -m unittest platforms
"""

import itertools
import pathlib
import re
import shutil
import subprocess
import tempfile
import unittest

import pages
import readme
import yaml
from helm import CHART, in_chart, merged, template

RELEASES = ("0200ee4d",)
RECOMMENDED = "chart/hypercache/examples/recommended.yaml"
THREE_PODS = "chart/hypercache/examples/three-pods.yaml"
INSTALL_PAGES = [pages.ROOT / "README.md", pages.ROOT / "docs/kubernetes.md"]
EVERYTHING = (
    "auth.token.value=t,networkPolicy.enabled=true,serviceMonitor.enabled=true,prometheusRule.enabled=true,"
    "grafanaDashboard.enabled=true,autoscaling.enabled=true,snapshots.enabled=true"
)


def render(*values, chart=CHART):
    return template([word for value in values for word in ("--set", value)], chart=chart)


def released(release, path="values.yaml"):
    return yaml.safe_load(subprocess.check_output(["git", "show", f"{release}:./{path}"], cwd=CHART, text=True))


def reusing(reused, *values):
    """As `helm upgrade --reuse-values`, which puts the release's values in place of values.yaml."""
    with tempfile.TemporaryDirectory() as work:
        chart = shutil.copytree(CHART, pathlib.Path(work) / CHART.name)
        (chart / "values.yaml").write_text(yaml.safe_dump(reused))
        return render(*values, chart=chart)


def options_of(command):
    """The words of a command of Helm that give values."""
    pairs = zip(command, command[1:], strict=False)
    return in_chart(word for pair in pairs if pair[0] in ("--set", "--values") for word in pair)


def added(values, earlier):
    """The part of `values` that `earlier` lacks."""
    found = {}
    for key, value in values.items():
        if key not in earlier:
            found[key] = value
        elif isinstance(value, dict) and (inner := added(value, earlier[key])):
            found[key] = inner
    return found


def pods(rendered):
    return [rendered.pod, *(test["spec"] for test in rendered.tests)]


def images(*values):
    return [pod["containers"][0]["image"].rpartition(":")[0] for pod in pods(render(*values))]


class ReusedValues(unittest.TestCase):
    maxDiff = None

    def assert_same(self, now, reused):
        self.assertCountEqual(now.objects + now.tests, reused.objects + reused.tests)

    def test_every_added_value_has_its_default_in_the_templates(self):
        known = yaml.safe_load((CHART / "files" / "added-values.yaml").read_text())
        self.assertEqual(merged(readme.values(), known), readme.values())
        for release in RELEASES:
            # What its templates filled in may never have been stored.
            lacking = merged(added(readme.values(), released(release)), released(release, "files/added-values.yaml"))
            self.assertEqual({}, added(added(lacking, known), readme.retired()))

    def test_reused_values_give_the_same_objects_as_the_current_ones(self):
        for release in RELEASES:
            stored = released(release)
            for reused in stored, added(stored, released(release, "files/added-values.yaml")):
                for values in ([], [EVERYTHING, "ports.redis=6379"], ["cluster.zoneLabel="]):
                    with self.subTest(release=release, values=values):
                        self.assert_same(render(*values), reusing(reused, *values))

    def test_a_retired_value_has_no_effect_and_the_notes_say_so_if_it_asks_for_one(self):
        for value, is_named in (
            ("http.semantics=legacy", True),
            ("http.semantics=standard", False),
            ("cluster.largeCollections=false", True),
            ("cluster.largeCollections=true", False),
        ):
            with self.subTest(value):
                self.assert_same(render(), rendered := render(value))
                self.assertEqual(is_named, f"{value} has no effect" in rendered.notes)
        self.assertNotIn("has no effect", render().notes)

    def test_pods_do_not_depend_on_the_name_of_their_image(self):
        values = EVERYTHING, "redisCluster.enabled=true,resources.limits.cpu=4"
        expected = render(*values).pod
        for image in "image.tag=0.3.0", "image.tag=stable", f"image.digest=sha256:{'a' * 64}":
            rendered = render(*values, image)
            rendered.container["image"] = expected["containers"][0]["image"]
            self.assertEqual(expected, rendered.pod, image)


class Timeouts(unittest.TestCase):
    LARGE = "snapshots.enabled=true,resources.limits.memory=10Gi,cluster.memoryShare=80"

    def timeouts(self, *values):
        found = render(*values)
        variables = (found.variables.get(f"HYPERCACHE_{name}") for name in ("SHUTDOWN_TIMEOUT", "DEAD_GRACE"))
        return found.pod["terminationGracePeriodSeconds"], found.container["startupProbe"]["failureThreshold"], *variables

    def test_timeouts_follow_the_memory_only_with_snapshots(self):
        self.assertEqual((152, 114, "137s", "274s"), self.timeouts(self.LARGE))
        self.assertEqual((45, 60, "30s", None), self.timeouts(self.LARGE, "snapshots.enabled=false"))

    def test_timeouts_that_are_set_stay(self):
        given = "terminationGracePeriodSeconds=45,probes.startup.failureThreshold=60"
        for grace in ("settings.HYPERCACHE_DEAD_GRACE=9s", "extraEnv[0].name=HYPERCACHE_DEAD_GRACE,extraEnv[0].value=9s"):
            self.assertEqual((45, 60, "30s", "9s"), self.timeouts(self.LARGE, given, grace))

    def test_timeouts_that_are_too_short_get_warnings(self):
        values = self.LARGE, "resources.limits.memory=20Gi"
        short = "terminationGracePeriodSeconds=45,probes.startup.failureThreshold=60"
        self.assertEqual(2, render(*values, short).notes.count("A full pod may need 214 s"))
        self.assertNotIn("A full pod may need", render(*values).notes)


class Manual(unittest.TestCase):
    def test_the_first_install_of_each_page_is_the_default_one(self):
        for page in [*INSTALL_PAGES, CHART / "README.md"]:
            with self.subTest(page):
                first = next(pages.words(it.text) for it in pages.commands(page) if it.text.startswith("helm install"))
                self.assertNotIn("--values", first)
                rendered = template(options_of(first))
                self.assertEqual(render().names(), rendered.names())
                self.assertEqual(5, rendered.one("StatefulSet")["spec"]["replicas"])
                self.assertNotIn("HYPERCACHE_PLACEMENT", rendered.variables)

    def test_no_install_sets_a_retired_value(self):
        examples = [it.read_text() for it in (CHART / "examples").iterdir()]
        commands = [it.text for page in pages.PAGES for it in pages.commands(page) if "helm install" in it.text]
        for names in readme.retired().values():
            self.assertEqual([], [text for text in examples + commands for name in names if name in text])

    def test_pages_build_and_deliver_each_image_that_they_install(self):
        for page in INSTALL_PAGES:
            built, delivered, installed = [], [], []
            for words in (pages.words(it.text) for it in pages.commands(page)):
                match words:
                    case ["docker", "build", *_, "--tag", image, "."]:
                        built.append(image)
                    case ["docker", "push", image] | ["kind", "load", "docker-image", image]:
                        delivered.append(image)
                    case ["helm", "install", *_]:
                        installed.append(template(options_of(words)).container["image"])
            self.assertTrue(installed, page)
            self.assertEqual((installed, installed), (built, delivered), page)

    def test_the_move_from_the_go_server_keeps_its_values_and_replaces_its_image(self):
        (words,) = (pages.words(it.text) for it in pages.commands(pages.ROOT / "docs/moving-from-go.md") if "helm install" in it.text)
        options = options_of(words)
        options[options.index("values.yaml")] = str(pathlib.Path(__file__).with_name("go-server-values.yaml"))
        rendered = template(options)
        self.assertEqual(f"registry.example/{render().container['image']}", rendered.container["image"])
        self.assertEqual(("512Mi", "0"), (rendered.container["resources"]["limits"]["memory"], rendered.variables["HYPERCACHE_CAPACITY"]))

    def test_compose_has_what_the_recommended_values_add(self):
        defaults, recommended = template().variables, template(in_chart(["--values", RECOMMENDED])).variables
        addresses = {"HYPERCACHE_REDIS_ADDR", "HYPERCACHE_REDIS_CLUSTER_ADDR", "HYPERCACHE_REDIS_ADVERTISE_HOST"}
        added = {name: value for name, value in recommended.items() if name not in addresses and defaults.get(name) != value}
        self.assertEqual({"HYPERCACHE_PLACEMENT": "slots"}, added)
        for service in yaml.safe_load((pages.ROOT / "compose.yaml").read_text())["services"].values():
            self.assertEqual(added, {name: service["environment"].get(name) for name in added})

    def test_every_address_is_a_port_of_the_service_with_the_manuals_flags(self):
        flags = re.findall(r"`--set (ports\.\w+=\d+)`", (pages.ROOT / "docs/kubernetes.md").read_text())
        services = render(*flags).all("Service")
        served = {f"{it['metadata']['name']}.hyc-prod:{port['port']}" for it in services for port in it["spec"]["ports"]}
        for page in ("README.md", "docs/kubernetes.md", "docs/libraries.md"):
            named = set(re.findall(r"[-\w.]*hypercache[-\w.]*:\d{4,5}", (pages.ROOT / page).read_text().replace(".svc.cluster.local", "")))
            self.assertTrue(named, page)
            self.assertLessEqual(named, served, page)


class StackedExamples(unittest.TestCase):
    """A release takes at most one example that sizes it, and any of the others."""

    SIZES = ("recommended.yaml", "redis-cluster.yaml", "three-pods.yaml", "trial.yaml")
    EXAMPLES = {it.name: it for it in sorted((CHART / "examples").iterdir())}

    def assert_none_undoes_another(self, names):
        """Helm lets the later file win, so two files agree exactly if their order does not matter."""
        for one, other in itertools.combinations(names, 2):
            with self.subTest(f"{one} and {other}"):
                first, second = (yaml.safe_load(self.EXAMPLES[it].read_text()) for it in (one, other))
                self.assertEqual(merged(first, second), merged(second, first))

    def test_no_addition_undoes_a_size_or_another_addition(self):
        additions = [it for it in self.EXAMPLES if it not in self.SIZES]
        self.assertGreater(len(additions), 2)
        for size in self.SIZES:
            self.assert_none_undoes_another([size, *additions])

    def test_no_addition_changes_the_size_or_the_timeouts_that_follow_from_it(self):
        def size(rendered):
            replicas = rendered.one("StatefulSet")["spec"]["replicas"]
            memory = rendered.variables["HYPERCACHE_MEMORY_LIMIT"]
            return replicas, rendered.container["resources"], memory, rendered.pod["terminationGracePeriodSeconds"]

        with tempfile.NamedTemporaryFile("w") as own:
            own.write(pages.fenced("docs/production.md", "yaml") + "snapshots: {enabled: true}\n")
            own.flush()
            expected = size(template(["--values", own.name]))
            for name in self.EXAMPLES.keys() - self.SIZES:
                with self.subTest(name):
                    self.assertEqual(expected, size(template(["--values", own.name, "--values", str(self.EXAMPLES[name])])))

    def test_no_command_stacks_examples_that_undo_each_other(self):
        commands = [it.text for page in pages.PAGES for it in pages.commands(page)]
        for text in commands + [it.read_text() for it in self.EXAMPLES.values()]:
            self.assert_none_undoes_another(re.findall(r"--values[ =]\S*examples/(\S+)", text))


class ThreePods(unittest.TestCase):
    def render(self, *options):
        return template([*in_chart(["--values", THREE_PODS]), *options])

    def test_the_recommended_values_below_it_add_nothing(self):
        stacked = template(in_chart(["--values", RECOMMENDED, "--values", THREE_PODS]))
        self.assertCountEqual(stacked.objects, self.render().objects)

    def test_growing_to_six_and_nine_changes_no_pod(self):
        three = self.render().one("StatefulSet")["spec"]
        for count in (6, 9):
            self.assertEqual(three | {"replicas": count}, self.render("--set", f"replicaCount={count}").one("StatefulSet")["spec"])

    def test_pods_reserve_whole_physical_cores(self):
        resources = self.render().container["resources"]
        self.assertEqual(resources["limits"], resources["requests"])
        self.assertEqual(0, int(resources["limits"]["cpu"]) % 2)

    def test_cluster_clients_get_their_zone_and_spare_ports(self):
        variables = self.render().variables
        self.assertEqual(["true", "3"], [variables[f"HYPERCACHE_REDIS_CLUSTER_{it}"] for it in ("LOCAL_ZONE", "SPARE_PORTS")])


class Platforms(unittest.TestCase):
    def test_a_digest_in_the_tag_changes_only_the_image(self):
        digest = "@sha256:" + "a" * 64
        plain, pinned = (render(EVERYTHING, f"image.tag={it}") for it in ("1.2", "1.2" + digest))
        plain.container["image"] += digest
        self.assertCountEqual(plain.objects + plain.tests, pinned.objects + pinned.tests)

    def test_resource_fields_have_the_divisor_that_the_api_server_keeps(self):
        fields = (it.get("valueFrom", {}).get("resourceFieldRef") for it in render().container["env"])
        self.assertEqual(["1", "1"], [it.get("divisor") for it in fields if it])

    def test_replicas_are_omitted_only_on_request_and_with_an_autoscaler(self):
        for enabled, omits, expected in (("true", "true", None), ("true", "false", 5), ("false", "true", 5)):
            rendered = render(f"autoscaling.enabled={enabled},autoscaling.omitReplicas={omits}")
            self.assertEqual(expected, rendered.one("StatefulSet")["spec"].get("replicas"))

    def test_a_registry_applies_to_both_images_and_replaces_their_host(self):
        mirror = "global.imageRegistry=mirror.example:5000/hub"
        both = ["mirror.example:5000/hub/hypercache", "mirror.example:5000/hub/curlimages/curl"]
        self.assertEqual(both, images(mirror))
        self.assertEqual(both, images(mirror, f"image.repository={both[0]}"))
        self.assertEqual(both, images(mirror, "image.repository=other.example/hypercache"))
        self.assertEqual(["own.example/hypercache", both[1]], images(mirror, "image.registry=own.example/"))

    def test_global_pull_secrets_are_added(self):
        for given in ("global.imagePullSecrets={b,a}", "global.imagePullSecrets[0].name=b"):
            for pod in pods(render("image.pullSecrets[0].name=a", given)):
                self.assertEqual([{"name": "a"}, {"name": "b"}], pod["imagePullSecrets"])

    def test_common_labels_are_on_everything_but_immutable_fields(self):
        common = r"commonLabels.team=shop,commonLabels.app\.kubernetes\.io/instance=x,commonAnnotations.owner=shop"
        plain, labelled = render(EVERYTHING), render(EVERYTHING, common)
        for found in labelled.objects + labelled.tests:
            about = found["metadata"]
            self.assertEqual("shop", about["labels"]["team"], found["kind"])
            self.assertEqual("shop", about["annotations"]["owner"], found["kind"])
            self.assertEqual("hyc", about["labels"]["app.kubernetes.io/instance"])
        before, after = (it.one("StatefulSet")["spec"] for it in (plain, labelled))
        self.assertEqual("shop", after["template"]["metadata"]["labels"]["team"])
        for field in ("selector", "volumeClaimTemplates"):
            self.assertEqual(before[field], after[field])

    def test_openshift_assigns_the_ids_that_the_user_did_not_choose(self):
        for pod in pods(render("openshift.adaptSecurityContext=force,podSecurityContext.fsGroup=1000")):
            context = pod["securityContext"]
            self.assertEqual([None, None, 1000], [context.get(it) for it in ("runAsUser", "runAsGroup", "fsGroup")])
            self.assertTrue(context["runAsNonRoot"])

    def test_a_given_volume_size_does_not_follow_the_memory_limit(self):
        for memory, is_too_small in (("2Gi", False), ("8Gi", True)):
            rendered = render(f"snapshots.enabled=true,snapshots.size=3Gi,resources.limits.memory={memory}")
            (claim,) = rendered.one("StatefulSet")["spec"]["volumeClaimTemplates"]
            self.assertEqual(("v1", "PersistentVolumeClaim"), (claim["apiVersion"], claim["kind"]))
            self.assertEqual("3Gi", claim["spec"]["resources"]["requests"]["storage"])
            self.assertEqual(is_too_small, "raise snapshots.size" in rendered.notes)

    def test_the_notes_name_the_redis_and_memcached_ports(self):
        notes = render("ports.redis=6380,ports.memcached=11212").notes
        self.assertIn("redis://hyc-hypercache.hyc-prod.svc.cluster.local:6380", notes)
        self.assertIn("memcached: hyc-hypercache.hyc-prod.svc.cluster.local:11212", notes)
        self.assertNotIn("edis", render().notes)

    def test_the_notes_warn_of_each_port_that_the_network_policy_leaves_open(self):
        def open_ports(*values):
            notes = render("networkPolicy.enabled=true", *values).notes
            return [port for port in ("client", "management", "peer") if f"reaches the {port} port" in notes]

        clients, monitoring = (f"networkPolicy.{it}[0].podSelector.matchLabels.a=b" for it in ("clients", "monitoring"))
        self.assertEqual(["client", "management"], open_ports())
        self.assertEqual(["management"], open_ports(clients))
        self.assertEqual([], open_ports(clients, monitoring))
        self.assertIn("networkPolicy.clients", render().notes)
