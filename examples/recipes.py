"""What conditional writes are for: locks, leaders, limits, and work that is done once.

All of it holds while nodes of the cluster fail. docs/http.md says what the answers mean.
"""

import time
from http.client import HTTPException
from uuid import uuid4

LINEARIZABLE = {"X-Cache-Consistency": "LINEARIZABLE"}


def claim(cache, name, holder, ttl_s, token=None):
    """A lock: returns its token, or None when someone else holds it.

    `holder` is a text that nobody else has, such as a UUID. With the token that it returned before,
    it prolongs the lock. Each token is greater than all before it: send it along with whatever is done
    under the lock, and let the receiver refuse what comes with a smaller one than it has seen.
    """
    answer = write_if_ours(cache, "PUT", f"{name}?ttl={ttl_s}s&keep=true", holder, token)
    return int(answer.headers["X-Cache-Version"]) if answer.status == 200 else None


def release(cache, name, holder, token):
    """Gives a lock back; does nothing if it was lost meanwhile."""
    write_if_ours(cache, "DELETE", name, holder, token)


def write_if_ours(cache, method, target, holder, token):
    while True:
        condition = {"If-Match": f'"{token}"'} if token else {"If-None-Match": "*"}
        body = holder if method == "PUT" else None
        answer, _ = cache.ask(method, f"/v1/cache/{target}", body, condition)
        if answer.status != 412:
            return answer
        # It is ours all the same where an earlier attempt was carried out and only its answer was lost.
        present, value = cache.ask("GET", f"/v1/cache/{target.partition('?')[0]}", headers=LINEARIZABLE)
        if present.status != 200 or value.decode() != holder:
            return answer
        token = present.headers["X-Cache-Version"]


def lead(cache, name, me, term_s, act):
    """Has `act(token)` called again and again while `me` is the leader; returns when it is not.

    The term counts from before the request, by the leader's own clock. `act` takes less than a third
    of it.
    """
    token, asked_at = None, time.monotonic()
    while token := claim(cache, name, me, term_s, token):
        while time.monotonic() - asked_at < term_s / 3:
            act(token)
        asked_at = time.monotonic()


def allow(cache, caller, calls, window_s):
    """A rate limiter: whether `caller` may make one more of its calls in this window of time."""
    window = int(time.time()) // window_s
    path = f"/v1/cache/calls-{caller}-{window}/add?max={calls}&ttl={2 * window_s}s"
    try:
        answer, _ = cache.ask("POST", path)
    except (OSError, HTTPException):
        # The call may have been counted, as after a 500.
        return False
    return answer.status == 200


def compute(cache, key, work, ttl_s, stale_s=60):
    """A value that many want at once: one of them computes it, the others wait, or get the one before.

    `work()` returns its bytes, in less than 10 seconds. Who takes longer is taken for dead.
    """
    path = f"/v1/cache/{key}"
    while True:
        # Wait less than the client's timeout, or the lease may go to a request that was given up.
        answer, value = cache.ask("GET", f"{path}?lease=10s&wait=2s&refresh=0.8")
        token = answer.headers.get("X-Cache-Lease")
        if answer.status == 200 and not token:
            return value
        if answer.status == 404 and answer.headers.get("Retry-After"):
            continue
        value = work()
        life = f"ttl={ttl_s}s&stale={stale_s}s"
        # Without a token the cache cannot help now. With it, 412 says that something has changed since: look again.
        if not token or cache.ask("PUT", f"{path}?{life}", value, {"X-Cache-Lease": token})[0].status != 412:
            return value


def once(cache, request, work, patience_s=60):
    """An idempotency key: does the work of a request that may come more than once, and returns its
    result each time; None while someone else is at it.

    Who takes longer than `patience_s` is taken for dead, and the next one does the work again.
    """
    name = f"done-{request}"
    if token := claim(cache, name, f"begun {uuid4()}", patience_s):
        result = work()
        cache.ask("PUT", f"/v1/cache/{name}?ttl=24h&keep=true", f"done {result}", {"If-Match": f'"{token}"'})
        return result
    answer, present = cache.ask("GET", f"/v1/cache/{name}", headers=LINEARIZABLE)
    state, _, result = present.decode().partition(" ")
    return result if answer.status == 200 and state == "done" else None
