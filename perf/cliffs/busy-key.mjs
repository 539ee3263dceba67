// One process of a service, on one connection of ioredis. busy_key.py describes its input and output.
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";
import Redis from "ioredis";

const WINDOW_S = 600;

const REQUESTS = {
  transaction: async (redis, key) => {
    for (const [error] of await redis.multi().incr(key).expire(key, WINDOW_S).exec()) if (error) throw error;
  },
  "get-expire": (redis, key) => Promise.all([redis.get(key), redis.expire(key, WINDOW_S)]),
  "incr-pttl": (redis, key) => Promise.all([redis.incr(key), redis.pttl(key)]),
  "sliding-window": (redis, key, member) =>
    Promise.all([
      redis.zremrangebyscore(key, 0, Date.now() - WINDOW_S * 1000),
      redis.zadd(key, Date.now(), member),
      redis.zcard(key),
      redis.expire(key, WINDOW_S),
    ]),
};

async function read(redis, key) {
  if ((await redis.get(key)) !== key) throw new Error(`${key} has a wrong value`);
}

const connections = new Map();
for await (const line of createInterface({ input: process.stdin })) {
  const [address, workload, ...arrivals] = line.split(" ");
  if (!connections.has(address)) connections.set(address, new Redis(`redis://${address}`));
  const redis = connections.get(address);
  await redis.ping();
  const began = performance.now();
  const now = () => performance.now() - began;
  const times = [];
  for (const arrival of arrivals) {
    const [due, key] = arrival.split(",");
    if (Number(due) > now()) await sleep(Number(due) - now());
    const sent = now();
    const reply = key.startsWith("other:") ? read(redis, key) : REQUESTS[workload](redis, key, `${process.pid}:${times.length}`);
    times.push(reply.then(() => [sent, now()]));
  }
  console.log(JSON.stringify(await Promise.all(times)));
}
for (const redis of connections.values()) redis.disconnect();
