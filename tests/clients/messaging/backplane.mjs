// Two instances of bentocache, each with its own memory and its own node. Only the bus tells one of the other's writes.

import assert from "node:assert/strict";
import process from "node:process";
import { setTimeout } from "node:timers/promises";
import { URL } from "node:url";
import { BentoCache, bentostore } from "bentocache";
import { memoryDriver } from "bentocache/drivers/memory";
import { redisBusDriver, redisDriver } from "bentocache/drivers/redis";
import { Redis } from "ioredis";

const urls = process.argv.slice(2);
const [writer, reader] = urls.map((url) => {
  const { hostname: host, port } = new URL(url);
  const connection = { host, port: Number(port) };
  const store = bentostore()
    .useL1Layer(memoryDriver())
    .useL2Layer(redisDriver({ connection }))
    .useBus(redisBusDriver({ connection }));
  return new BentoCache({ default: "layers", ttl: "1h", stores: { layers: store } });
});
const direct = new Redis(urls[1]);

async function until(holds) {
  while (!(await holds())) await setTimeout(10);
}

await Promise.all([writer, reader].map((cache) => cache.get({ key: "price" })));
await until(async () => (await direct.pubsub("CHANNELS", "bento*")).length > 0);
const [channel] = await direct.pubsub("CHANNELS", "bento*");
await until(async () => (await direct.pubsub("NUMSUB", channel))[1] === 2);

await reader.set({ key: "price", value: 0 });
// The reader answers from its own memory.
assert.equal(await direct.del("bentocache:price"), 1);
assert.equal(await reader.get({ key: "price" }), 0);

for (let price = 1; price <= 20; price++) {
  await writer.set({ key: "price", value: price });
  await until(async () => (await reader.get({ key: "price" })) === price);
}
await writer.delete({ key: "price" });
await until(async () => (await reader.get({ key: "price" })) === undefined);
process.exit(0);
