// Limiters, locks, a cache and a memcached client of Node.js, each used as two instances of an application would.
import fastifyRateLimit from "@fastify/rate-limit";
import { createKeyv } from "@keyv/redis";
import express from "express";
import { rateLimit } from "express-rate-limit";
import Fastify from "fastify";
import { Redis } from "ioredis";
import memjs from "memjs";
import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { once } from "node:events";
import { test } from "node:test";
import { RedisStore } from "rate-limit-redis";
import { Mutex, Semaphore } from "redis-semaphore";

const token = process.env.HYPERCACHE_AUTH_TOKEN;

function connect(t) {
  const client = new Redis(`redis://${process.env.REDIS}`);
  t.after(() => client.disconnect());
  return client;
}

/** Asks two instances in turn, five times in all. */
async function statuses(instances, ask) {
  const all = [];
  for (let turn = 0; turn < 5; turn++) all.push(await ask(instances[turn % 2]));
  return all;
}

test("rate-limit-redis limits Express", async (t) => {
  const prefix = randomUUID();
  const start = async () => {
    const client = connect(t);
    const store = new RedisStore({ prefix, sendCommand: (...command) => client.call(...command) });
    const app = express().use(rateLimit({ store, limit: 3, keyGenerator: () => "user" }));
    const server = app.get("/", (_, response) => response.end()).listen(0, "127.0.0.1");
    t.after(() => server.close().closeAllConnections());
    await once(server, "listening");
    return { store, url: `http://127.0.0.1:${server.address().port}/` };
  };
  const instances = [await start(), await start()];
  const ask = async ({ url }) => (await fetch(url)).status;
  assert.deepEqual(await statuses(instances, ask), [200, 200, 200, 429, 429]);
  await instances[0].store.decrement("user");
  assert.equal((await instances[1].store.get("user")).totalHits, 4);
  await instances[0].store.resetKey("user");
  assert.equal(await ask(instances[1]), 200);
});

for (const exponentialBackoff of [false, true]) {
  test(`@fastify/rate-limit limits Fastify, exponential backoff ${exponentialBackoff}`, async (t) => {
    const nameSpace = randomUUID();
    const start = async () => {
      const app = Fastify();
      await app.register(fastifyRateLimit, { redis: connect(t), nameSpace, max: 3, timeWindow: 60_000, exponentialBackoff });
      return app.get("/", async () => "");
    };
    const instances = [await start(), await start()];
    assert.deepEqual(await statuses(instances, async (app) => (await app.inject("/")).statusCode), [200, 200, 200, 429, 429]);
    const waitS = Number((await instances[0].inject("/")).headers["retry-after"]);
    assert.equal(Math.ceil(waitS / 60), exponentialBackoff ? 4 : 1);
  });
}

test("a Mutex of redis-semaphore has one holder", async (t) => {
  const key = randomUUID();
  const [mine, theirs] = [0, 1].map(() => new Mutex(connect(t), key, { acquireAttemptsLimit: 1 }));
  assert.equal(await mine.tryAcquire(), true);
  assert.equal(await theirs.tryAcquire(), false);
  await mine.release();
  assert.equal(await theirs.tryAcquire(), true);
  await theirs.release();
});

test("a Semaphore of redis-semaphore has as many holders as its limit", async (t) => {
  const key = randomUUID();
  const all = Array.from({ length: 5 }, () => new Semaphore(connect(t), key, 2, { acquireAttemptsLimit: 1 }));
  t.after(() => all.forEach((semaphore) => semaphore.stopRefresh()));
  await Promise.all(all.map((semaphore) => semaphore.tryAcquire()));
  const [holders, others] = [true, false].map((holds) => all.filter(({ isAcquired }) => isAcquired === holds));
  assert.equal(holders.length, 2);
  await holders[0].release();
  assert.equal(await others[0].tryAcquire(), true);
  assert.equal(await others[1].tryAcquire(), false);
});

test("Keyv shares, lists and clears its entries", async (t) => {
  const namespace = randomUUID();
  const [one, other] = [0, 1].map(() => createKeyv(`redis://${process.env.REDIS}`, { namespace }));
  t.after(() => Promise.all([one.disconnect(), other.disconnect()]));
  assert.equal(await one.set("a", { sold: 42 }, 600_000), true);
  await one.setMany([{ key: "b", value: 2, ttl: 600_000 }, { key: "c", value: 3 }]);
  assert.deepEqual(await other.getMany(["a", "none", "b"]), [{ sold: 42 }, undefined, 2]);
  assert.equal(await other.delete("a"), true);
  assert.deepEqual(Object.fromEntries(await Array.fromAsync(one.iterator())), { b: 2, c: 3 });
  await other.clear();
  assert.equal(await one.has("b"), false);
});

test("memjs stores and counts", async (t) => {
  const server = (token ? `default:${token}@` : "") + process.env.MEMCACHED;
  const [one, other] = [0, 1].map(() => memjs.Client.create(server));
  t.after(() => [one, other].forEach((client) => client.close()));
  const key = randomUUID();
  assert.equal(await one.add(key, "b", { expires: 600 }), true);
  assert.equal(await other.add(key, "x", {}), false);
  assert.equal(await other.append(key, "c"), true);
  assert.equal(await one.touch(key, 900), true);
  assert.equal(String((await other.get(key)).value), "bc");
  assert.equal(await other.delete(key), true);
  assert.equal(await one.replace(key, "x", {}), false);
  assert.equal((await one.increment(key, 1, { initial: 5 })).value, 5);
  assert.equal((await other.decrement(key, 2, {})).value, 3);
});
