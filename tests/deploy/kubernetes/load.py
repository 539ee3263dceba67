"""Clients of a release's client Service, who write, delete and read back while its pods come and go.

Each key has one writer, which knows what the key must hold. What is refused, or gets no answer, is
asked again, as clients should.
"""

import collections
import contextlib
import http.client
import json
import random
import threading
import time
from concurrent.futures import ThreadPoolExecutor

from nodes import GUARD_S

WRITERS, KEYS = 4, 200
# Between two requests of a writer: it is to notice what happens, not to use up the machine.
PACE_S, AGAIN_S, ANSWER_S = 0.05, 0.05, 5
QUORUM = {"X-Cache-Consistency": "QUORUM"}


class Client:
    """One connection to the Service for as long as it lasts, then the next, maybe to another pod."""

    def __init__(self, host, port, token):
        self.address, self.headers = (host, port), {"Authorization": f"Bearer {token}"}
        self.connection = None
        self.troubles, self.slowest = collections.Counter(), 0

    def ask(self, method, path, body=None, **headers):
        """The status, the fields and the body of one answer."""
        connection = self.connection or http.client.HTTPConnection(*self.address, timeout=ANSWER_S)
        # Kept for the next request only if this one ends well.
        self.connection = None
        try:
            connection.request(method, path, body, self.headers | headers)
            answer = connection.getresponse()
            said = answer.read()
        except BaseException:
            connection.close()
            raise
        self.connection = connection
        return answer.status, answer.headers, said

    def insist(self, method, path, body=None, wanted=(200,), **headers):
        """Asks until there is one of the answers that count."""
        began = time.monotonic()
        while True:
            try:
                status, _, said = self.ask(method, path, body, **headers)
                if status in wanted:
                    self.slowest = max(self.slowest, time.monotonic() - began)
                    return status, said
                trouble = f"{method} is answered {status} {said.decode(errors='replace').strip()[:200]}"
                if status >= 500 and self.connection:
                    # As a client with several addresses does: perhaps another pod can.
                    self.connection.close()
                    self.connection = None
            except (OSError, http.client.HTTPException) as error:
                trouble = f"{method} gets no answer: {type(error).__name__}"
            self.troubles[trouble] += 1
            if time.monotonic() - began > GUARD_S:
                raise AssertionError(f"{method} {path} in vain: {trouble}")
            time.sleep(AGAIN_S)


@contextlib.contextmanager
def busy(client):
    """Costs the nodes CPU time, by batches of reads at QUORUM that cost this process little."""
    stop = threading.Event()
    batch = json.dumps({"keys": [f"busy-{number}" for number in range(1000)]})

    def read():
        while not stop.is_set():
            client.insist("POST", "/v1/cache/batch/get", batch, **QUORUM)

    with ThreadPoolExecutor(1) as pool:
        reader = pool.submit(read)
        try:
            yield
        finally:
            stop.set()
            reader.result()


class Writer(threading.Thread):
    def __init__(self, number, client, stop):
        super().__init__(daemon=True)
        self.number, self.client, self.stop = number, client, stop
        # What each key must hold; None for nothing.
        self.held, self.steps, self.wrong = {}, 0, []
        # Held during a step, so that others can read our keys between two.
        self.pause = threading.Lock()

    def fill(self):
        """Writes every key once, so that there is something to lose from the start."""
        for key in range(KEYS):
            self.step(f"load-{self.number}-{key}", 0)
        # The first request may have waited for kube-proxy to learn of the Service.
        self.client.troubles.clear()
        self.client.slowest = 0

    def run(self):
        chance = random.Random(self.number)
        while not self.wrong and not self.stop.wait(PACE_S):
            with self.pause:
                self.steps += 1
                try:
                    self.step(f"load-{self.number}-{chance.randrange(KEYS)}", chance.random())
                except AssertionError as problem:
                    self.wrong.append(str(problem))

    def step(self, key, chance):
        path = f"/v1/cache/{key}"
        if chance < 0.6:
            value = f"{key} at step {self.steps}".encode()
            self.client.insist("PUT", f"{path}?ttl=1h", value)
            self.held[key] = value
        elif chance < 0.7:
            self.client.insist("DELETE", path, wanted=(200, 404))
            self.held[key] = None
        else:
            self.check(key)

    def check(self, key):
        status, said = self.client.insist("GET", f"/v1/cache/{key}", wanted=(200, 404), **QUORUM)
        found, wanted = said if status == 200 else None, self.held[key]
        if found != wanted:
            raise AssertionError(f"{key} holds {found!r}, not {wanted!r}")


class Load:
    def __init__(self, host, port, token):
        self.stop = threading.Event()
        self.writers = [
            Writer(number, Client(host, port, token), self.stop) for number in range(WRITERS)
        ]

    def __enter__(self):
        for writer in self.writers:
            writer.fill()
        for writer in self.writers:
            writer.start()
        return self

    def __exit__(self, *_):
        self.stop.set()
        for writer in self.writers:
            writer.join()

    def check(self, within_s=GUARD_S):
        """Reads back all that was acknowledged, and says in words how it went. No request may have
        taken longer than `within_s`, its retries included."""
        for writer in self.writers:
            with writer.pause:
                if writer.wrong:
                    raise AssertionError(writer.wrong[0])
                for key in writer.held:
                    writer.check(key)
        clients = [writer.client for writer in self.writers]
        troubles = sum((client.troubles for client in clients), collections.Counter())
        slowest = max(client.slowest for client in clients)
        told = [
            f"{sum(writer.steps for writer in self.writers)} requests, 0 lost",
            f"the slowest took {slowest:.2f} s",
            *(f"{times} times {trouble}" for trouble, times in troubles.most_common()),
        ]
        if slowest > within_s:
            raise AssertionError(f"a request waited for more than {within_s} s: {'; '.join(told)}")
        return "; ".join(told)
