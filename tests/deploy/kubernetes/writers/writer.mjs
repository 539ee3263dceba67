// Writes and deletes keys below the URL in its argument with Node.js's fetch, and prints each outcome.
import { setTimeout } from "node:timers/promises";

async function send(url, options) {
  try {
    const response = await fetch(url, options);
    await response.arrayBuffer();
    return `${response.status}`;
  } catch (error) {
    return `${error.cause}`;
  }
}

async function write(url) {
  for (;;) {
    console.log(await send(url, { method: "PUT", body: "value" }));
    console.log(await send(url, { method: "DELETE" }));
    await setTimeout(100);
  }
}

await Promise.all([0, 1, 2, 3].map((key) => write(process.argv[2] + key)));
