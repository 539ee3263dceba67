// Two instances of undici's Redis store share responses. One must drop its local copy of what the other purges, and the
// manager must hear of both.
import assert from "node:assert/strict";
import { once } from "node:events";
import { setTimeout as sleep } from "node:timers/promises";
import { RedisCacheManager, RedisCacheStore } from "undici-cache-redis";

const [host, port] = process.argv[2].split(":");
const options = { clientOpts: { host, port: Number(port) }, errorCallback: assert.ifError };
const [writer, reader] = [new RedisCacheStore(options), new RedisCacheStore(options)];
const manager = new RedisCacheManager(options);
await manager.subscribe();

for (let page = 0; page < 10; page++) {
  const key = { origin: "http://shop.test", method: "GET", path: `/${page}`, headers: {} };
  const [cachedAt, added] = [Date.now(), once(manager, "add-entry")];
  const times = { cachedAt, staleAt: cachedAt + 600_000, deleteAt: cachedAt + 600_000 };
  const stream = writer.createWriteStream(key, { statusCode: 200, statusMessage: "OK", headers: {}, ...times });
  await Promise.all([once(stream.end("body"), "close"), added]);
  // The same object comes back only from the local cache.
  let response;
  while (!response || response !== (await reader.get(key))) response = await reader.get(key);
  const deleted = once(manager, "delete-entry");
  await Promise.all([writer.deleteKeys([key]), deleted]);
  while (await reader.get(key)) await sleep(5);
}
process.exit(0);
