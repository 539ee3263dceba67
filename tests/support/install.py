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
