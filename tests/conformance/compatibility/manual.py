"""Chooses the facts of an interface that a tree's manual shows."""

import re

PAGES = ["README.md", "docs/**/*.md", "chart/hypercache/README.md", "src/**/openapi.yaml"]
# It describes the sources, and promises nothing.
INTERNALS = "internals.md"
WORD = r"[-\w]+"


def shown(facts, tree):
    """Those whose every word is in the manual."""
    text = "\n".join(page.read_text() for pattern in PAGES for page in tree.glob(pattern) if page.name != INTERNALS)
    words = set(re.findall(WORD, text.lower()))
    # The manual says once that each setting is also a flag.
    words |= {word.replace("hypercache_", "--").replace("_", "-") for word in words if word.startswith("hypercache_")}
    return {fact for fact in facts if words.issuperset(re.findall(WORD, fact.lower()))}
