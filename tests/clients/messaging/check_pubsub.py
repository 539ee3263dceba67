"""Libraries that build on pub/sub, each with its two sides on different nodes."""

import os
import subprocess
import tempfile
import time
import unittest
from concurrent.futures import ThreadPoolExecutor

import celery
import redis
from nodes import GUARD_S, REDIS, Cluster

KEPT = os.environ["KEPT"]


class PubSub(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        work = cls.enterClassContext(tempfile.TemporaryDirectory())
        cluster = cls.enterClassContext(Cluster(os.environ["NODE"], work, [2, 1, 2]))
        cls.urls = [f"redis://{cluster.address(number, REDIS)}" for number in (1, 2, 3)]

    def client(self, node, **options):
        return self.enterContext(redis.Redis.from_url(self.urls[node], **options))

    def test_redis_py_gets_messages_in_both_protocols(self):
        for protocol in (2, 3):
            channel = f"news{protocol}"
            with self.subTest(protocol), self.client(0, protocol=protocol).pubsub() as subscriber:
                subscriber.subscribe(channel)
                subscriber.psubscribe(f"{channel}*")
                subscriber.ssubscribe(channel)
                confirmed = [subscriber.get_message(timeout=GUARD_S)["type"] for _ in range(3)]
                self.assertEqual(confirmed, ["subscribe", "psubscribe", "ssubscribe"])
                publisher = self.client(1)
                self.assertEqual([publisher.publish(channel, "a"), publisher.spublish(channel, "b")], [2, 1])
                messages = [subscriber.get_message(timeout=GUARD_S) for _ in range(3)]
                self.assertEqual(
                    [(message["type"], message["data"]) for message in messages],
                    [("message", b"a"), ("pmessage", b"a"), ("smessage", b"b")],
                )

    def test_celery_wakes_the_caller_that_waits_for_a_result(self):
        caller, worker = (celery.Celery(broker="memory://", backend=url) for url in self.urls[:2])
        client = self.client(2)
        with ThreadPoolExecutor() as pool:
            result = pool.submit(lambda: caller.AsyncResult("task").get(timeout=GUARD_S))
            while not result.done() and client.pubsub_numsub("celery-task-meta-task")[0][1] == 0:
                time.sleep(0.01)
            worker.backend.mark_as_done("task", 42)
            self.assertEqual(result.result(), 42)

    def test_the_backplane_of_bentocache_invalidates_other_processes(self):
        subprocess.run(["node", f"{KEPT}/backplane.mjs", *self.urls[:2]], check=True, timeout=GUARD_S)

    def test_releasing_a_lock_of_redisson_wakes_its_waiters(self):
        command = ["java", "-cp", f"{KEPT}/classes:{KEPT}/jars/*", "RedissonLocks", *self.urls]
        subprocess.run(command, check=True, timeout=2 * GUARD_S)
