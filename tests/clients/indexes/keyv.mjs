// Stores entries with Keyv, and clears them: keyv.mjs HOST:PORT COUNT. Prints the size of its index before the clear.
import KeyvRedis from "@keyv/redis";
import Keyv from "keyv";

const [address, count] = process.argv.slice(2);
const store = new KeyvRedis(`redis://${address}`);
const keyv = new Keyv({ store });
const keys = Array.from({ length: Number(count) }, (_, number) => `page:${String(number).padStart(64, "0")}`);
for (let start = 0; start < keys.length; start += 200) {
  await Promise.all(keys.slice(start, start + 200).map(key => keyv.set(key, 1)));
}
console.log(await store.redis.scard("namespace:keyv"));
await keyv.clear();
await keyv.disconnect();
