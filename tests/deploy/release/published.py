"""Publishes the packages in $WORK/dist to a local registry, and uses what was published.

./run starts this with a network and processes of its own, so the registry ends with it.
"""

import json
import os
import re
import subprocess
import tomllib
import unittest
from pathlib import Path
from urllib.request import Request, urlopen

from nodes import API, GUARD_S, Cluster
from pages import ROOT, commands

WORK = Path(os.environ["WORK"])
VERSION = tomllib.loads((ROOT / "Cargo.toml").read_text())["workspace"]["package"]["version"]
REGISTRY = "localhost:5000"
IMAGE = f"{REGISTRY}/example/hypercache"
EMULATORS = {"amd64": "", "arm64": "/qemu-aarch64-static"}
# The variables of docs/start.md. A key takes the place of the workflow's identity.
SHELL = f"""set -euo pipefail
root='{ROOT}' image={IMAGE} version={VERSION} downloads=file://$WORK/dist
signer=(--key $WORK/cosign.pub --insecure-ignore-tlog)
publish() {{
    "$root/deploy/release/publish" {REGISTRY} "$1" --key cosign.key --use-signing-config=false --tlog-upload=false
}}
"""
os.environ |= {
    "HOME": str(WORK), "SSL_CERT_FILE": str(WORK / "tls.crt"), "COSIGN_PASSWORD": "", "SYFT_CHECK_FOR_APP_UPDATE": "false",
    "GITHUB_REF": f"refs/tags/v{VERSION}", "GITHUB_RUN_ID": "7", "GITHUB_RUN_ATTEMPT": "1",
}


class Failed(Exception):
    pass


def shell(script):
    done = subprocess.run(["bash", "-c", SHELL + script], cwd=WORK, capture_output=True, text=True)
    if done.returncode:
        raise Failed(done.stdout + done.stderr)
    return done.stdout.strip()


def start_registry():
    (WORK / "registry.json").write_text(json.dumps({
        "version": "0.1",
        "storage": {"filesystem": {"rootdirectory": str(WORK / "registry")}},
        "http": {"addr": REGISTRY, "tls": {"certificate": "tls.crt", "key": "tls.key"}},
        "auth": {"htpasswd": {"realm": "test", "path": "htpasswd"}},
    }))
    shell(f"""
        openssl req -x509 -newkey rsa:2048 -noenc -keyout tls.key -out tls.crt -subj /CN=test -addext subjectAltName=DNS:localhost
        perl -e 'print "user:", crypt("password", q($2y$04$) . "." x 22)' >htpasswd
        docker-registry serve registry.json &>registry.log &
        curl --cacert tls.crt --retry {GUARD_S} --retry-delay 1 --retry-all-errors https://{REGISTRY}
        crane auth login {REGISTRY} --username user --password password""")


def setUpModule():
    """Publishes, then follows docs/start.md in a folder for each architecture, and unpacks the image there."""
    start_registry()
    shell("cosign generate-key-pair; publish dist")
    of_release = [it.text for it in commands(ROOT / "docs/start.md") if "published release" in (it.not_run or "")]
    documented = [text for text in of_release if not text.startswith(("helm install", "docker", "sudo"))]
    for arch in EMULATORS:
        shell("\n".join([f"arch={arch}; mkdir -p $arch/image; cd $arch; set -x", *documented,
                         "crane export --platform linux/$arch $image:$version - | tar -xC image"]))


def config(arch):
    return json.loads(shell(f"crane config --platform linux/{arch} $image:$version"))["config"]


class Artifacts(unittest.TestCase):
    def test_archive_package_image_and_sbom_are_of_one_binary(self):
        for arch in EMULATORS:
            sums = shell(f"""cd {arch}; dpkg --extract *.deb deb
                sha256sum hypercache-*/hypercache deb/usr/bin/hypercache image/hypercache | cut -c -64 | uniq""")
            self.assertEqual(sums, shell(f"jq -r .metadata.component.hashes[0].content {arch}/sbom.json"))

    def test_syft_finds_in_the_sbom_what_is_linked_and_no_crate_of_tests(self):
        names = set(shell("syft convert arm64/sbom.json -o syft-json | jq -r .artifacts[].name").split())
        self.assertLess({"glibc", "rust-std", "rustls", "aws-lc-sys", "luau0-src", "monoio"}, names)
        self.assertFalse({"proptest", "glommio", "windows-sys"} & names)

    def test_provenance_and_image_name_the_commit(self):
        commit = shell('git -C "$root" rev-parse HEAD')
        self.assertEqual(shell("jq -r .buildDefinition.resolvedDependencies[0].digest.gitCommit amd64/provenance.json"), commit)
        self.assertEqual(config("arm64")["Labels"]["org.opencontainers.image.revision"], commit)

    def test_the_image_listens_beyond_its_loopback(self):
        addresses = {"HYPERCACHE_API_ADDR=:8080", "HYPERCACHE_MGMT_ADDR=:8081", "HYPERCACHE_DIST_ADDR=:7946"}
        for arch in EMULATORS:
            self.assertLessEqual(addresses, set(config(arch)["Env"]))

    def test_the_chart_runs_the_published_image_unless_given_another_tag(self):
        for options, tag in (("", VERSION), ("--set image.tag=other", "other")):
            rendered = shell(f"helm template hyc oci://$image/charts/hypercache --version $version --skip-tests {options}")
            self.assertEqual(re.findall(r'image: "(.*)"', rendered), [f"{IMAGE}:{tag}"])

    def test_the_pulled_chart_has_its_examples(self):
        rendered = shell("cd amd64; helm template hyc chart/hypercache --values chart/hypercache/examples/recommended.yaml")
        self.assertIn("replicas: 6", rendered)
        self.assertIn(f"{IMAGE}:{VERSION}", rendered)

    def test_changed_checksums_do_not_verify(self):
        with self.assertRaisesRegex(Failed, "invalid signature"):
            shell('sed 1d dist/SHA256SUMS >changed; cosign verify-blob "${signer[@]}" --bundle dist/SHA256SUMS.sigstore.json changed')

    def test_a_changed_image_does_not_verify(self):
        with self.assertRaisesRegex(Failed, "no signatures found"):
            shell("""crane mutate --platform linux/amd64 --user root --tag $image:changed $image:$version
                cosign verify "${signer[@]}" $image:changed""")


class Publishing(unittest.TestCase):
    def test_it_can_be_repeated(self):
        shell("cp -r dist again; publish again; cd again; sha256sum --check SHA256SUMS")

    def test_it_does_not_replace_a_published_image(self):
        before = shell("crane digest $image:$version")
        with self.assertRaisesRegex(Failed, "already another image"):
            shell("""name=hypercache-$version-linux-amd64; cp -r dist other; cp -r amd64/$name .
                echo >$name/hypercache; tar -czf other/$name.tar.gz $name; publish other""")
        self.assertEqual(shell("crane digest $image:$version"), before)

    def test_a_dynamic_or_foreign_binary_is_not_packaged(self):
        for binary in ("/bin/bash", "arm64/image/hypercache"):
            with self.assertRaisesRegex(Failed, "not a static binary for amd64"):
                shell(f'"$root/deploy/release/package" amd64 {binary} refused')

    def test_notes_need_one_version_in_tag_node_chart_and_changelog(self):
        shell("""git init tree; cd tree; cp -r "$root"/{deploy,chart,CHANGELOG.md} .; echo 'version = "9.9.9"' >Cargo.toml
            git -c user.name=test -c user.email=test@example.com commit --allow-empty -m test""")
        notes = "tree/deploy/release/notes v9.9.9"
        self.assertRaisesRegex(Failed, "Cargo.toml", shell, notes + "-rc.1")
        self.assertRaisesRegex(Failed, "Chart.yaml", shell, notes)
        shell("sed -i s/$version/9.9.9/ tree/chart/hypercache/Chart.yaml")
        self.assertRaisesRegex(Failed, "CHANGELOG.md", shell, notes)
        (WORK / "tree/CHANGELOG.md").write_text("## Unreleased\nlater\n## 9.9.9\n[new](a.md)\n## 9.9.8\nold\n")
        self.assertEqual(shell(notes).splitlines()[1:], ["[new](https://github.com/Example/hypercache/blob/v9.9.9/a.md)"])


class Architectures(unittest.TestCase):
    def launcher(self, arch):
        """A program that runs the image's entry point as the image's user, with the image as its root."""
        image, program = config(arch), WORK / arch / "launch"
        shell(f"cd {arch}/image; cp /usr/bin/qemu-aarch64-static .; mkdir proc; mount -t proc proc proc")
        program.write_text(f"#!/bin/sh\nexec chroot --userspec {image['User']} {WORK}/{arch}/image "
                           f"{EMULATORS[arch]} {' '.join(image['Entrypoint'])}\n")
        program.chmod(0o755)
        return program

    def test_both_images_form_one_cluster(self):
        """Each key has one copy, so the nodes must agree on its hash and its owner."""
        programs = dict(enumerate(map(self.launcher, EMULATORS), 1))
        # Hashes take other paths for longer keys.
        items = {"k" * length: os.urandom(length * 70) for length in range(1, 1024, 7)}

        class Mixed(Cluster):
            def start(self, number):
                self.binary = programs[number]
                super().start(number)

            def ask(self, number, path, value=None):
                request = Request(f"http://{self.address(number, API)}/v1/{path}", value, method="PUT" if value else "GET")
                with urlopen(request, timeout=GUARD_S) as response:
                    return response.read()

        for writer, reader in ((1, 2), (2, 1)):
            with Mixed(None, WORK, [2, 2], HYPERCACHE_REPLICATION="1") as cluster:
                owners = {json.loads(cluster.ask(writer, f"cache/{key}", value))["owners"][0] for key, value in items.items()}
                self.assertEqual(owners, {"n1", "n2"})
                for key, value in items.items():
                    self.assertEqual(cluster.ask(reader, f"cache/{key}"), value)


if __name__ == "__main__":
    unittest.main()
