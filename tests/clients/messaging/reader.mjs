// Answers each key on standard input with its value, read through the cache of node-redis.

import process from "node:process";
import { createInterface } from "node:readline";
import { createClient } from "redis";

const [host, port] = process.argv.slice(2);
const client = createClient({ url: `redis://${host}:${port}`, RESP: 3, clientSideCache: {} });
// It reconnects by itself.
await client.on("error", () => {}).connect();
for await (const key of createInterface({ input: process.stdin })) {
  const value = await client.get(key).catch(() => "error");
  process.stdout.write(`${value ?? "none"}\n`);
}
process.exit(0);
