"""Images made from programs of this machine, for a containerd without a registry."""

import hashlib
import io
import json
import platform
import re
import subprocess
import tarfile
from pathlib import Path

ARCHITECTURES = {"x86_64": "amd64", "aarch64": "arm64"}


def with_libraries(program):
    """A program and the shared libraries it loads, each where it is here."""
    told = subprocess.run(["ldd", program], capture_output=True, text=True, check=False).stdout
    return {path: path for path in [str(program), *re.findall(r"(/\S+) \(0x", told)]}


def write_image(archive, name, files, config):
    """Writes an image of one layer, as `docker save` does. `files` has where each one comes from."""
    layer = io.BytesIO()
    with tarfile.open(fileobj=layer, mode="w") as tar:
        for path, source in files.items():
            entry = tarfile.TarInfo(path.lstrip("/"))
            data = Path(source).read_bytes()
            entry.size, entry.mode = len(data), 0o755
            tar.addfile(entry, io.BytesIO(data))
    about = {
        "architecture": ARCHITECTURES[platform.machine()],
        "os": "linux",
        "config": config,
        "rootfs": {
            "type": "layers",
            "diff_ids": [f"sha256:{hashlib.sha256(layer.getvalue()).hexdigest()}"],
        },
    }
    manifest = [{"Config": "config.json", "RepoTags": [name], "Layers": ["layer.tar"]}]
    with tarfile.open(archive, "w") as tar:
        for path, data in [
            ("config.json", json.dumps(about).encode()),
            ("layer.tar", layer.getvalue()),
            ("manifest.json", json.dumps(manifest).encode()),
        ]:
            entry = tarfile.TarInfo(path)
            entry.size = len(data)
            tar.addfile(entry, io.BytesIO(data))


def write_node(archive, name, node):
    """The node as its Dockerfile has it, but with the libraries that a build of this machine loads."""
    libraries = with_libraries(node)
    libraries.pop(str(node))
    # The image lacks the loader's cache, which finds those of a compiler outside /usr.
    folders = ":".join(sorted({str(Path(it).parent) for it in libraries}))
    config = {"Entrypoint": ["/hypercache"], "User": "65532:65532", "StopSignal": "SIGTERM", "Env": [f"LD_LIBRARY_PATH={folders}"]}
    write_image(archive, name, {"/hypercache": node, **libraries}, config)


def write_tools(archive, name):
    """A shell with curl, which sleeps if it is told nothing: for pods' sandboxes and `helm test`."""
    files = {"/bin/busybox": "/bin/busybox", "/bin/sh": "/bin/busybox", **with_libraries("/usr/bin/curl")}
    config = {"Entrypoint": ["/bin/busybox", "sleep", "infinity"], "Env": ["PATH=/usr/bin:/bin"]}
    write_image(archive, name, files, config)
