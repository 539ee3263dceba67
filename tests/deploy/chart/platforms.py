"""The chart among registries, OpenShift, network policies and its own earlier releases.

HELM=… python -m unittest platforms
"""

import pathlib
import re
import shutil
import subprocess
import tempfile
import unittest

import install
import pages
import readme
import yaml
from helm import CHART, in_chart, template

RELEASES = ("954beed", "510ad7c", "1954cdaa", "8ddee2e6", "35537b43", "bea34aa3", "4c10de1c", "40036f20", "924d08ab", "ab6841d0")
THREE_PODS = "chart/hypercache/examples/three-pods.yaml"
TRIAL = "chart/hypercache/examples/trial.yaml"
INSTALL_PAGES = [pages.ROOT / "README.md", pages.ROOT / "docs/kubernetes.md"]
EVERYTHING = (
    "auth.token.value=t,networkPolicy.enabled=true,serviceMonitor.enabled=true,prometheusRule.enabled=true,"
    "grafanaDashboard.enabled=true,autoscaling.enabled=true,snapshots.enabled=true"
)


def render(*values, chart=CHART):
    return template([word for value in values for word in ("--set", value)], chart=chart)


def values_of(release):
    return subprocess.check_output(["git", "show", f"{release}:./values.yaml"], cwd=CHART, text=True)


def reusing(release, *values):
    """As `helm upgrade --reuse-values`, which puts the release's values in place of values.yaml."""
    with tempfile.TemporaryDirectory() as work:
        chart = shutil.copytree(CHART, pathlib.Path(work) / CHART.name)
        (chart / "values.yaml").write_text(values_of(release))
        return render(*values, chart=chart)


def added(values, released):
    """The part of `values` that `released` lacks."""
    found = {}
    for key, value in values.items():
        if key not in released:
            found[key] = value
        elif isinstance(value, dict) and (inner := added(value, released[key])):
            found[key] = inner
    return found


def pods(rendered):
    return [rendered.pod, *(test["spec"] for test in rendered.tests)]


def images(*values):
    return [pod["containers"][0]["image"].rpartition(":")[0] for pod in pods(render(*values))]


class ReusedValues(unittest.TestCase):
    maxDiff = None

    def test_every_value_since_the_first_release_has_its_default_in_the_templates(self):
        known = yaml.safe_load((CHART / "files" / "added-values.yaml").read_text())
        self.assertEqual(added(readme.values(), yaml.safe_load(values_of(RELEASES[0]))), known)

    def test_the_values_of_each_release_give_the_same_objects_as_the_current_ones(self):
        # These had other defaults, which are reused too.
        same = "cluster.capacity=0,service.client.trafficDistribution=auto,terminationGracePeriodSeconds=45,probes.startup.failureThreshold=60"
        for release in RELEASES:
            for values in ([same], [same, EVERYTHING, "ports.redis=6379"], [same, "cluster.zoneLabel="]):
                with self.subTest(release=release, values=values):
                    now, reused = render(*values), reusing(release, *values)
                    self.assertCountEqual(now.objects + now.tests, reused.objects + reused.tests)
                    self.assertEqual(now.notes, reused.notes)

    def test_an_image_of_a_release_gets_no_variable_that_it_lacks(self):
        added = {"HYPERCACHE_BUSY_POLL", "HYPERCACHE_REDIS_ADVERTISE_HOST"}
        for tag, expected in (("0.3.0", set()), ("v0.3.1", set()), ("0.4.0", added), ("0.30.0", added)):
            variables = reusing("1954cdaa", EVERYTHING, f"ports.redis=6379,image.tag={tag}").variables
            self.assertEqual(expected, added & set(variables), tag)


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

    def test_reused_timeouts_that_are_too_short_get_warnings(self):
        values = self.LARGE, "resources.limits.memory=20Gi"
        self.assertEqual(2, reusing("bea34aa3", *values).notes.count("A full pod may need 214 s"))
        self.assertNotIn("A full pod may need", render(*values).notes)


class LargeCollections(unittest.TestCase):
    def limits(self, *values, files=()):
        """Those of collections and of requests, on the recommended install."""
        options = [("--values", str(it)) for it in (install.VALUES, *in_chart(files))] + [("--set", it) for it in values]
        variables = template([word for option in options for word in option]).variables
        return variables.get("HYPERCACHE_COLLECTION_LIMIT"), variables.get("HYPERCACHE_BODY_LIMIT")

    def test_the_limits_follow_the_memory_that_items_leave(self):
        self.assertEqual(("32MiB", "64MiB"), self.limits())
        self.assertEqual(("256MiB", "256MiB"), self.limits(files=[THREE_PODS]))
        for values, expected in {
            "resources.limits.memory=512Mi": (None, None),
            "resources.limits.memory=1Gi": ("16MiB", "32MiB"),
            "resources.limits.memory=4Gi": ("128MiB", "128MiB"),
            "resources.limits.memory=64Gi": ("256MiB", "256MiB"),
            "cluster.memoryShare=90": ("8MiB", "16MiB"),
            "resources.limits.cpu=16": ("8MiB", "16MiB"),
            "cluster.largeCollections=false": (None, None),
            "image.tag=0.3.0": (None, None),
        }.items():
            self.assertEqual(expected, self.limits(values), values)

    def test_the_tests_of_sizes_have_the_charts_limits(self):
        for gib in install.SIZES:
            variables = template(["--values", str(install.VALUES), "--set", f"resources.limits.memory={gib}Gi"]).variables
            self.assertEqual(install.size_limits(gib), {name: variables.get(name, "4MiB") for name in install.size_limits(gib)})

    def test_large_pods_with_a_limit_of_their_own_get_no_larger_collections(self):
        for setting in "VALUE_LIMIT=8MiB", "BODY_LIMIT=128MiB":
            self.assertEqual(("64MiB", "128MiB"), self.limits(f"settings.HYPERCACHE_{setting}", files=[THREE_PODS]))

    def test_an_image_that_may_be_earlier_keeps_its_limits(self):
        digest = f"image.digest=sha256:{'0' * 64}"
        for image in "image.tag=0.9.0", "image.tag=stable", digest:
            self.assertEqual(("64MiB", "128MiB"), self.limits(image, files=[THREE_PODS]), image)
        for tag in "0.10.0", "v1.0.0":
            self.assertEqual(("256MiB", "256MiB"), self.limits(f"image.tag={tag}", digest, files=[THREE_PODS]), tag)

    def test_limits_that_are_set_stay(self):
        for setting, size, expected in (
            ("COLLECTION", "2MiB", ("2MiB", None)),
            ("BODY", "5MiB", ("32MiB", "5MiB")),
            ("BUFFER", "128mb", ("16MiB", "32MiB")),
            ("BUFFER", "128M", ("8MiB", "16MiB")),
            ("BUFFER", "auto", ("32MiB", "64MiB")),
            ("VALUE", "1MiB", (None, None)),
            ("VALUE", "8MiB", ("32MiB", "64MiB")),
            ("VALUE", "0.5GiB", (None, None)),
        ):
            name = f"HYPERCACHE_{setting}_LIMIT"
            for values in f"settings.{name}={size}", f"extraEnv[0].name={name},extraEnv[0].value={size}":
                self.assertEqual(expected, self.limits(values), values)
        self.assertEqual(("8MiB", "16MiB"), self.limits("settings.HYPERCACHE_BUFFER_LIMIT=67108864"))

    def test_a_limit_that_the_chart_cannot_read_turns_them_off(self):
        source = "extraEnv[0].valueFrom.configMapKeyRef"
        for setting in "COLLECTION", "BUFFER", "VALUE":
            values = f"extraEnv[0].name=HYPERCACHE_{setting}_LIMIT,{source}.name=sizes,{source}.key=limit"
            self.assertEqual((None, None), self.limits(values), setting)


class Manual(unittest.TestCase):
    def test_every_install_begins_with_the_recommended_values(self):
        examples = [it.read_text().replace("\\\n#", "") for it in (CHART / "examples").iterdir()]
        written = [line.removeprefix("#") for text in examples for line in text.splitlines()]
        written += [it.text for page in pages.PAGES for it in pages.commands(page)]
        installs = [pages.words(it) for it in written if it.strip().startswith("helm install")]
        self.assertGreaterEqual(len(installs), 8)
        for words in installs:
            with self.subTest(" ".join(words)):
                options = [(name, value) for name, value in zip(words, words[1:], strict=False) if name in ("--set", "--values")]
                self.assertEqual(("--values", "chart/hypercache/examples/recommended.yaml"), options[0])
                rendered = template(in_chart(word for option in options for word in option))
                self.assertEqual(3 if THREE_PODS in words or TRIAL in words else 6, rendered.one("StatefulSet")["spec"]["replicas"])
                self.assertEqual("slots", rendered.variables["HYPERCACHE_PLACEMENT"])
                self.assertEqual("key", rendered.variables["HYPERCACHE_SCRIPT_ORDER"])
                self.assertEqual([8080, 6379, 7000], [it["port"] for it in rendered.one("Service", "hyc-hypercache")["spec"]["ports"]])

    def test_only_new_installs_get_standard_http_semantics(self):
        commands = [pages.words(it.text) for page in INSTALL_PAGES for it in pages.commands(page) if "helm install" in it.text]
        installs = [template(in_chart(words[words.index("--values") :])) for words in commands]
        self.assertEqual(["standard"] * 3, [it.variables["HYPERCACHE_HTTP_SEMANTICS"] for it in installs])
        for example in (CHART / "examples").iterdir():
            self.assertNotIn("http", yaml.safe_load(example.read_text()), example)
        self.assertNotIn("HYPERCACHE_HTTP_SEMANTICS", template(["--values", str(install.VALUES)]).variables)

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
                        installed.append(template(in_chart(words[words.index("--values") :])).container["image"])
            self.assertTrue(installed, page)
            self.assertEqual((installed, installed), (built, delivered), page)

    def test_the_move_from_the_go_server_keeps_its_values_and_replaces_its_image(self):
        (words,) = (pages.words(it.text) for it in pages.commands(pages.ROOT / "docs/moving-from-go.md") if "helm install" in it.text)
        options = in_chart(words[words.index("--values") :])
        options[options.index("values.yaml")] = str(pathlib.Path(__file__).with_name("go-server-values.yaml"))
        rendered = template(options)
        self.assertEqual(f"registry.example/{render().container['image']}", rendered.container["image"])
        self.assertEqual(("512Mi", "0"), (rendered.container["resources"]["limits"]["memory"], rendered.variables["HYPERCACHE_CAPACITY"]))

    def test_compose_and_the_tests_have_what_the_recommended_values_add(self):
        # Some limits follow the memory, and Compose gives a node this much.
        small = ["--set", "resources.limits.memory=512Mi"]
        defaults, recommended = template(small).variables, template(["--values", str(install.VALUES), *small]).variables
        addresses = {"POD_IP", "HYPERCACHE_REDIS_ADDR", "HYPERCACHE_REDIS_CLUSTER_ADDR", "HYPERCACHE_REDIS_ADVERTISE_HOST"}
        added = {name: value for name, value in recommended.items() if name not in addresses and defaults.get(name) != value}
        self.assertEqual(added, install.RECOMMENDED)
        for service in yaml.safe_load((pages.ROOT / "compose.yaml").read_text())["services"].values():
            self.assertEqual(added, {name: service["environment"].get(name) for name in added})

    def test_every_address_is_a_port_of_the_installed_service(self):
        _, _, release, _, _, namespace, _, *options = pages.helm_install("README.md", THREE_PODS)
        services = template(in_chart(options), release, namespace).all("Service")
        served = {f"{it['metadata']['name']}.{namespace}:{port['port']}" for it in services for port in it["spec"]["ports"]}
        for page in ("README.md", "docs/kubernetes.md", "docs/libraries.md"):
            named = set(re.findall(r"[-\w.]*hypercache[-\w.]*:\d{4,5}", (pages.ROOT / page).read_text().replace(".svc.cluster.local", "")))
            self.assertTrue(named, page)
            self.assertLessEqual(named, served, page)


class ThreePods(unittest.TestCase):
    def render(self, *options):
        return template(["--values", str(install.VALUES), *in_chart(["--values", THREE_PODS]), *options])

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
        for tag in ("0.3", "0.5", "0.5.0"):
            plain, pinned = (render(EVERYTHING, f"redisCluster.enabled=true,resources.limits.cpu=4,image.tag={it}") for it in (tag, tag + digest))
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
