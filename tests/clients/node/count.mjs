// Has ioredis, on its defaults, increment keys from a busy event loop until the input ends.
// Each connection goes to the first address, and after a close to the second, as behind a Service.
// Prints how many increments of each key it has made.
import Redis from "ioredis";

const [prefix, first, second] = process.argv.slice(2);
const clients = Array.from({ length: 20 }, () => new Redis(`redis://${first}`));
await Promise.all(clients.map(client => client.ping()));
for (const client of clients) {
  client.options.host = second.split(":")[0];
  client.on("error", () => {});
}

let isRunning = true;
process.stdin.on("end", () => { isRunning = false; }).resume();
const replies = [];
console.log("connected");
while (isRunning) {
  for (let step = 0; step < 4; step++) {
    replies.push(...clients.map((client, index) => client.incr(`${prefix}:${index}`)));
    // Other work of the application, during which it reads no reply.
    Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 40);
  }
  await new Promise(resolve => setImmediate(resolve));
}
await Promise.all(replies);
const counts = await Promise.all(clients.map((client, index) => client.incrby(`${prefix}:${index}`, 0)));
console.log(JSON.stringify({ made: replies.length / clients.length, counts }));
clients.forEach(client => client.disconnect());
