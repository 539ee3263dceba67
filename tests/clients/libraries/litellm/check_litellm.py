"""Three instances of LiteLLM's gateway share their rate limits. When a script fails, each silently counts for itself."""

import json
import os
import sys
import tempfile
import unittest
import uuid
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import redis
from nodes import claim_network, listens, running, until
from protocols import ask_http

URL = f"redis://{os.environ['REDIS']}"
INSTANCES, PORT = 3, 14000
# LiteLLM would download these.
BUNDLED = ["ANTHROPIC_BETA_HEADERS", "AUTOROUTER_PRESETS", "BLOG_POSTS", "MODEL_COST_MAP", "POLICY_TEMPLATES"]
ENVIRONMENT = {f"LITELLM_LOCAL_{name}": "True" for name in BUNDLED} | {
    "LIMITER_URL": URL,
    # No window ends during a test.
    "LITELLM_RATE_LIMIT_WINDOW_SIZE": "3600",
    "PYTHONDONTWRITEBYTECODE": "1",
}
REQUEST = json.dumps({"model": "canned", "messages": [{"role": "user", "content": "hi"}]})


def unique():
    return uuid.uuid4().hex


class Gateways(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        network, claim = claim_network()
        cls.enterClassContext(claim)
        work = Path(cls.enterClassContext(tempfile.TemporaryDirectory()))
        command = [Path(sys.executable).with_name("litellm"), "--config", Path(__file__).resolve().with_name("config.yaml")]
        cls.addresses = []
        for number in range(1, INSTANCES + 1):
            host, log = f"{network}.{number}", work / f"{number}.log"
            with log.open("w") as output:
                options = {"env": ENVIRONMENT, "cwd": work, "stdout": output, "stderr": output}
                process = cls.enterClassContext(running([*command, "--host", host, "--port", str(PORT)], **options))
            cls.addresses.append(f"{host}:{PORT}")
            until("LiteLLM listens", lambda process=process: process.poll() is not None or listens(cls.addresses[-1]))
            assert process.poll() is None, log.read_text()

    def ask_at_once(self, callers):
        """Sends a request for each caller, to one instance after another."""

        def ask(number, caller):
            headers = {"Authorization": f"Bearer sk-{json.dumps(caller).encode().hex()}", "Content-Type": "application/json"}
            return ask_http(self.addresses[number % INSTANCES], "POST", "/v1/chat/completions", REQUEST, headers)

        with ThreadPoolExecutor(4 * INSTANCES) as pool:
            return list(pool.map(ask, range(len(callers)), callers))

    def test_the_limit_of_a_key_holds_for_all_instances_together(self):
        responses = self.ask_at_once([{"api_key": unique(), "rpm_limit": 10}] * 60)
        self.assertEqual(Counter(it.status for it in responses), {200: 10, 429: 50})

    def test_the_limit_of_a_team_holds_for_all_its_keys_together(self):
        team = {"team_id": unique(), "team_rpm_limit": 10}
        responses = self.ask_at_once([team | {"api_key": unique(), "rpm_limit": 100} for _ in range(4)] * 15)
        self.assertEqual(Counter(it.status for it in responses), {200: 10, 429: 50})

    def test_all_tokens_are_charged_once(self):
        """A request reserves tokens, and after its response gives back those that it has not used."""
        key = unique()
        responses = self.ask_at_once([{"api_key": key, "tpm_limit": 1_000_000, "max_parallel_requests": 100}] * 30)
        self.assertEqual({it.status for it in responses}, {200})
        used = sum(json.loads(it.body)["usage"]["total_tokens"] for it in responses)
        with redis.from_url(URL) as client:
            until(f"{used} tokens are charged", lambda: float(client.get(f"{{api_key:{key}}}:tokens") or 0) == used)


if __name__ == "__main__":
    unittest.main()
