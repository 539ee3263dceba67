// For each number on standard input, limits and serves so many users at once on one connection of ioredis.
// Answers with how many were admitted.

import process from "node:process";
import { createInterface } from "node:readline";
import Redis from "ioredis";
import { RateLimiterRedis } from "rate-limiter-flexible";

const [host, port] = process.argv.slice(2);
const client = new Redis(Number(port), host);
const limiter = new RateLimiterRedis({ storeClient: client, points: 100, duration: 600 });

async function serve(_, user) {
  const [{ remainingPoints }] = await Promise.all([limiter.consume(`ioredis:${user}`), client.set(`page:${user}`, "seen")]);
  return remainingPoints > 0;
}

for await (const users of createInterface({ input: process.stdin })) {
  const admitted = await Promise.all(Array.from({ length: Number(users) }, serve));
  process.stdout.write(`${admitted.filter(Boolean).length}\n`);
}
process.exit(0);
