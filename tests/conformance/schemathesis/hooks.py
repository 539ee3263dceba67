"""What the document cannot say of requests."""

import schemathesis

KEY_CHARACTERS_MAX = KEY_BYTES_MAX = 1024
TAG_BYTES_MAX = 256


@schemathesis.hook
def filter_path_parameters(context, path_parameters):
    """A key is bounded in bytes, a JSON schema bounds characters: leave out the keys between."""
    key = (path_parameters or {}).get("key")
    if not isinstance(key, str) or len(key) > KEY_CHARACTERS_MAX:
        return True
    return len(key.encode(errors="surrogatepass")) <= KEY_BYTES_MAX


def narrow_tags(body):
    """A tag is bounded in bytes too. One with too many gets as many characters of one byte each."""
    tags = body.get("tags") if isinstance(body, dict) else None
    for index, tag in enumerate(tags if isinstance(tags, list) else []):
        if isinstance(tag, str) and len(tag.encode(errors="surrogatepass")) > TAG_BYTES_MAX:
            tags[index] = tag.encode("ascii", errors="replace").decode()


@schemathesis.hook
def before_call(context, case, kwargs):
    """What depends on each other: a write has one condition at most, and what has no end is never stale."""
    conditions = {"if-match", "if-none-match", "x-cache-lease"}
    given = [name for name in case.headers or {} if name.lower() in conditions]
    for name in given[1:]:
        del case.headers[name]
    query = case.query or {}
    if str(query.get("ttl", "0")).strip("0.hmsunµ") == "":
        query.pop("stale", None)
    narrow_tags(case.body)
