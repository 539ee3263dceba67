"""An archive for each release: its commit, the snapshots and backups that it wrote, and what it answered from them."""

import shutil
from pathlib import Path

FOLDER = Path(__file__).resolve().parent / "releases"
SUFFIX = ".tar.xz"


def versions():
    """The oldest first."""
    return sorted((it.name.removesuffix(SUFFIX) for it in FOLDER.iterdir()), key=lambda it: [int(part) for part in it.split(".")])


def pack(version, folder):
    shutil.make_archive(FOLDER / version, "xztar", folder)


def unpack(version, folder):
    shutil.unpack_archive(FOLDER / f"{version}{SUFFIX}", folder)
