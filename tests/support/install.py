"""The install under test: five nodes with the default settings, in three zones."""

# The number of nodes, and the other arguments of `nodes.Cluster`.
NODES, OPTIONS = 5, {"zones": "abc"}
# Clients of Redis Cluster need this placement.
SLOTS = {"HYPERCACHE_PLACEMENT": "slots"}

# By a pod's memory in GiB: the limits that a node derives from it, in MiB.
SIZES = {
    1: {"VALUE": 4, "COLLECTION": 16, "BODY": 32},
    2: {"VALUE": 8, "COLLECTION": 32, "BODY": 64},
    4: {"VALUE": 16, "COLLECTION": 128, "BODY": 128},
    8: {"VALUE": 32, "COLLECTION": 256, "BODY": 256},
}


def size_limits(gib):
    """Sets those limits, for a node with less memory or of the last release."""
    return {f"HYPERCACHE_{name}_LIMIT": f"{mib}MiB" for name, mib in SIZES[gib].items()}
