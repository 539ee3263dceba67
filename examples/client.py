"""Stores and reads values through any node of a cluster: python3 client.py [http://NODE:8080 ...]"""

import base64
import http.client
import json
import sys
import time
from urllib.parse import quote, urlsplit

ATTEMPTS = 5


class Cache:
    """For one thread, because a connection carries one request at a time."""

    def __init__(self, nodes):
        self.connections = [http.client.HTTPConnection(urlsplit(node).netloc, timeout=5) for node in nodes]

    def ask(self, method, path, body=None, headers={}):
        """Returns the answer and its body.

        When a node is gone or cannot serve now, the next one gets the same request. A POST, such as an increment, is
        sent again only if it was not applied: the connection was refused, or a node answered 503. A proxy's 503 has no code.
        """
        for attempts_left in reversed(range(ATTEMPTS)):
            connection, wait_s = self.connections[0], 0
            try:
                connection.request(method, path, body, headers)
                answer = connection.getresponse()
                content = answer.read()
                is_refused = answer.status == 503 and b'"code"' in content
                may_repeat = is_refused or (answer.status >= 500 and method != "POST")
                if not may_repeat or not attempts_left:
                    return answer, content
                wait_s = int(answer.headers.get("Retry-After", 0))
            except (OSError, http.client.HTTPException) as error:
                connection.close()
                may_repeat = isinstance(error, ConnectionRefusedError) or method != "POST"
                if not may_repeat or not attempts_left:
                    raise
            self.connections.append(self.connections.pop(0))
            time.sleep(wait_s)


if __name__ == "__main__":
    cache = Cache(sys.argv[1:] or ["http://localhost:8080"])
    user = "/v1/cache/" + quote("user/42", safe="")

    cache.ask("PUT", user + "?ttl=10m", b"Ada")
    answer, value = cache.ask("GET", user)
    print(f"stored: {answer.status} {value.decode()}")

    cache.ask("DELETE", user)
    answer, _ = cache.ask("GET", user)
    print(f"deleted: {answer.status}")

    # Many keys in one request: one result for each, in the same order.
    items = [{"key": "a", "value": "1"}, {"key": "b", "value": "2", "ttl_ms": 60_000}]
    cache.ask("POST", "/v1/cache/batch/put", json.dumps({"items": items}))
    _, content = cache.ask("POST", "/v1/cache/batch/get", json.dumps({"keys": ["a", "b", "c"]}))
    for item in json.loads(content)["results"]:
        value = base64.b64decode(item["value"]).decode() if item["found"] else "missing"
        print(f"batch: {item['key']} {value}")

    answer, reason = cache.ask("PUT", user + "?ttl=soon", b"Ada")
    print(f"refused: {answer.status} {reason.decode()}")
