// Bottleneck, whose scripts use several keys.
import Bottleneck from "bottleneck";
import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { test } from "node:test";

const [host, port] = process.env.REDIS.split(":");

function limiter(t, options) {
  const made = new Bottleneck({ datastore: "ioredis", clientOptions: { host, port }, ...options });
  t.after(() => made.disconnect(false));
  return made;
}

test("two instances of Bottleneck share one limit", { timeout: 120_000 }, async (t) => {
  const options = { id: randomUUID(), maxConcurrent: 2 };
  const instances = [limiter(t, options), limiter(t, options)];
  const errors = [];
  for (const instance of instances) instance.on("error", (error) => errors.push(error));
  let [running, most] = [0, 0];
  const job = async (number) => {
    most = Math.max(most, ++running);
    await instances[number % 2].running();
    running--;
    return number;
  };
  const numbers = [...Array(40).keys()];
  assert.deepEqual(await Promise.all(numbers.map((number) => instances[number % 2].schedule(job, number))), numbers);
  assert.ok(most <= 2, `${most} jobs ran at once`);
  assert.deepEqual(errors, []);
});
