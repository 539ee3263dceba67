// Caches, sessions, limits and locks of Node.js on a cluster that they take for one server.
import KeyvRedis from "@keyv/redis";
import keyvTestSuite, { keyvIteratorTests } from "@keyv/test-suite";
import { createCache } from "cache-manager";
import { RedisStore } from "connect-redis";
import { Redis } from "ioredis";
import Keyv from "keyv";
import Memcached from "memcached";
import { readFileSync } from "node:fs";
import { createRequire } from "node:module";
import { promisify } from "node:util";
import { RateLimiterRedis } from "rate-limiter-flexible";
import { createClient } from "redis";
import Redlock from "redlock";
import * as vitest from "vitest";

const { afterAll, describe, expect, it } = vitest;
const url = (database) => `redis://${process.env.REDIS}/${database}`;

describe("keyv's own tests", () => {
  const stores = [];
  const store = () => {
    stores.push(new KeyvRedis(url(1)));
    return stores.at(-1);
  };
  afterAll(() => Promise.all(stores.map((store) => store.disconnect())));
  keyvTestSuite(vitest, Keyv, store);
  keyvIteratorTests(vitest, Keyv, store);
});

it("cache-manager computes a value once and shares it between nodes", async () => {
  const stores = [1, 2].map(() => new KeyvRedis(url(2)));
  const [one, other] = stores.map((store) => createCache({ stores: [new Keyv({ store })], ttl: 60_000 }));
  expect(await one.wrap("answer", async () => 42)).toBe(42);
  expect(await other.wrap("answer", async () => 43)).toBe(42);
  await one.mset([{ key: "a", value: [1] }, { key: "b", value: "2" }]);
  expect(await other.mget(["a", "none", "b"])).toEqual([[1], undefined, "2"]);
  expect(await other.ttl("a")).toBeGreaterThan(Date.now());
  await other.mdel(["a", "b"]);
  expect(await one.get("a")).toBeUndefined();
  await Promise.all(stores.map((store) => store.disconnect()));
});

describe("node-redis", () => {
  it("keeps sessions of connect-redis", async () => {
    const client = await createClient({ url: url(3) }).connect();
    const sessions = new RedisStore({ client, ttl: 100 });
    const session = { user: "Ada", cookie: {} };
    await sessions.set("sid", session);
    expect(await sessions.get("sid")).toEqual(session);
    await sessions.touch("sid", session);
    expect(await sessions.ids()).toEqual(["sid"]);
    expect(await sessions.length()).toBe(1);
    await sessions.destroy("sid");
    expect(await sessions.get("sid")).toBeNull();
    await client.close();
  });

  it("watches a key, and speaks both versions of the protocol", async () => {
    for (const RESP of [2, 3]) {
      const client = await createClient({ url: url(3), RESP }).connect();
      await client.watch("watched");
      await client.set("watched", "1");
      await expect(client.multi().set("watched", "2").exec()).rejects.toThrow(/watched keys/i);
      expect(await client.multi().set("a", "1", { EX: 50 }).get("a").ttl("a").exec()).toEqual(["OK", "1", 50]);
      await client.del(["a", "watched"]);
      await client.close();
    }
  });
});

describe("ioredis", () => {
  const clients = [0, 1, 2].map(() => new Redis(url(4)));
  afterAll(() => clients.forEach((client) => client.disconnect()));

  it("carries pipelines and bytes", async () => {
    const bytes = Buffer.from([0, 13, 10, 255]);
    expect(await clients[0].pipeline().set("bytes", bytes).incr("count").exec()).toEqual([[null, "OK"], [null, 1]]);
    expect(await clients[1].getBuffer("bytes")).toEqual(bytes);
  });

  it("has rate-limiter-flexible count for all nodes", async () => {
    const limiters = clients.map((storeClient) => new RateLimiterRedis({ storeClient, points: 5, duration: 600 }));
    const asked = Array.from({ length: 9 }, (_, turn) => limiters[turn % 3].consume("user"));
    const answers = await Promise.allSettled(asked);
    expect(answers.filter(({ status }) => status === "fulfilled")).toHaveLength(5);
    expect((await limiters[0].get("user")).consumedPoints).toBe(9);
  });

  it("has redlock give a lock to one at a time", async () => {
    const [one, other] = clients.map((client) => new Redlock([client], { retryCount: 0 }));
    const lock = await one.lock("lock", 60_000);
    await expect(other.lock("lock", 60_000)).rejects.toThrow();
    await (await lock.extend(90_000)).unlock();
    await (await other.lock("lock", 60_000)).unlock();
  });
});

it("memcached's client stores and counts", async () => {
  const client = new Memcached(process.env.MEMCACHED);
  const ask = (name, ...all) => promisify(client[name]).call(client, ...all);
  expect(await ask("set", "m", { a: [1] }, 100)).toBe(true);
  expect(await ask("get", "m")).toEqual({ a: [1] });
  await expect(ask("add", "m", 1, 100)).rejects.toThrow();
  await ask("set", "n", 1, 100);
  expect(await ask("incr", "n", 4)).toBe(5);
  expect(await ask("getMulti", ["m", "n", "none"])).toEqual({ m: { a: [1] }, n: 5 });
  const found = await ask("gets", "m");
  expect(await ask("cas", "m", "new", found.cas, 100)).toBe(true);
  expect(await ask("touch", "m", 10)).toBe(true);
  expect(await ask("del", "m")).toBe(true);
  client.end();
});

it("the cache handler for Next.js shares pages between servers", async () => {
  const code = readFileSync(process.env.NEXT_HANDLER, "utf8");
  const [one, other] = [0, 1].map(() => {
    const module = {};
    const run = new Function("require", "module", code.replaceAll("hypercache:8080", process.env.API));
    run(createRequire(import.meta.url), module);
    return new module.exports();
  });
  const tags = [...Array.from({ length: 31 }, (_, depth) => `_N_T_${"/a".repeat(depth)}/layout`), "_N_T_/blog"];
  const page = { kind: "APP_PAGE", html: "<h1>", rscData: Buffer.from("x"), headers: { "x-next-cache-tags": tags.join() } };
  await one.set("/blog", page, {});
  await one.set("fetched", { kind: "FETCH", data: {} }, { tags: ["café, 東京"] });
  expect((await other.get("/blog")).value).toEqual(page);
  await other.revalidateTag("_N_T_/blog");
  expect(await one.get("/blog")).toBeNull();
  expect((await one.get("fetched")).lastModified).toBeGreaterThan(0);
  await one.revalidateTag(["café, 東京", "c"]);
  expect(await other.get("fetched")).toBeNull();
  await one.set("/blog", null, {});
});
