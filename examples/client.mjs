// Stores and reads values through any node of a cluster: node client.mjs [http://NODE:8080 ...]
import { setTimeout as sleep } from "node:timers/promises";

const ATTEMPTS = 5;
const nodes = process.argv.slice(2);
if (nodes.length === 0) nodes.push("http://localhost:8080");

// Returns the answer. When a node is gone or cannot serve now, the next one gets the same request.
// A POST, such as an increment, is sent again only if it was not applied: the connection was refused, or a node
// answered 503. A proxy's 503 has no code.
async function ask(method, path, body) {
  for (let attempt = 1; ; attempt++) {
    let waitSeconds = 0;
    try {
      const answer = await fetch(nodes[0] + path, { method, body, signal: AbortSignal.timeout(5000) });
      const isRefused = answer.status === 503 && (await answer.clone().text()).includes('"code"');
      const mayRepeat = isRefused || (answer.status >= 500 && method !== "POST");
      if (!mayRepeat || attempt === ATTEMPTS) return answer;
      await answer.text();
      waitSeconds = Number(answer.headers.get("Retry-After"));
    } catch (error) {
      const mayRepeat = error.cause?.code === "ECONNREFUSED" || method !== "POST";
      if (!mayRepeat || attempt === ATTEMPTS) throw error;
    }
    nodes.push(nodes.shift());
    await sleep(waitSeconds * 1000);
  }
}

const user = "/v1/cache/" + encodeURIComponent("user/42");

await ask("PUT", user + "?ttl=10m", "Ada");
const stored = await ask("GET", user);
console.log(`stored: ${stored.status} ${await stored.text()}`);

await ask("DELETE", user);
const deleted = await ask("GET", user);
console.log(`deleted: ${deleted.status}`);

// Many keys in one request: one result for each, in the same order.
const items = [{ key: "a", value: "1" }, { key: "b", value: "2", ttl_ms: 60_000 }];
await ask("POST", "/v1/cache/batch/put", JSON.stringify({ items }));
const batch = await ask("POST", "/v1/cache/batch/get", JSON.stringify({ keys: ["a", "b", "c"] }));
for (const { key, found, value } of (await batch.json()).results) {
  console.log(`batch: ${key} ${found ? Buffer.from(value, "base64") : "missing"}`);
}

const refused = await ask("PUT", user + "?ttl=soon", "Ada");
console.log(`refused: ${refused.status} ${await refused.text()}`);
