"""The install under test: the recommended one, or with HC_INSTALL=defaults that of the chart's defaults."""

import os
import re
from pathlib import Path

VALUES = Path(__file__).resolve().parents[2] / "chart/hypercache/examples/recommended.yaml"
# The chart's tests compare these with what Helm renders.
RECOMMENDED = dict(re.findall(r"(?m)^  (HYPERCACHE_\w+): (\S+)$", VALUES.read_text()), HYPERCACHE_PLACEMENT="slots")

# The number of nodes, and the other arguments of `nodes.Cluster`.
NODES, OPTIONS = {
    "recommended": (6, RECOMMENDED | {"zones": "abc", "redis_cluster": True}),
    "defaults": (5, {}),
}[os.environ.get("HC_INSTALL", "recommended")]

# By a pod's memory in GiB: the limits that the chart gives it, in MiB. The chart's tests compare these too.
SIZES = {
    1: {"VALUE": 4, "COLLECTION": 16, "BODY": 32},
    2: {"VALUE": 4, "COLLECTION": 32, "BODY": 64},
    4: {"VALUE": 16, "COLLECTION": 128, "BODY": 128},
    8: {"VALUE": 32, "COLLECTION": 256, "BODY": 256},
}


def size_limits(gib):
    limits = {f"HYPERCACHE_{name}_LIMIT": f"{mib}MiB" for name, mib in SIZES[gib].items()}
    # The chart adds 1 KiB to a value limit that it raises.
    if gib >= 4:
        limits["HYPERCACHE_VALUE_LIMIT"] = f"{SIZES[gib]['VALUE'] * 1024 + 1}KiB"
    return limits
