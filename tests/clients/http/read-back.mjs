// Stores values with Axios, and prints what it reads back: node read-back.mjs URL_OF_A_KEY
import axios from "axios";

const url = process.argv[2];
const read = {};

await axios.put(url, "hello");
read.string = (await axios.get(url)).data;
read.envelope = (await axios.get(url, { params: { as: "envelope" } })).data.value;
await axios.put(url, { name: "Ann" });
read.object = (await axios.get(url)).data;
read.explicit = (await axios.get(url, { params: { as: "value" } })).data;
await axios.put(url, Buffer.from([0, 255]));
read.bytes = (await axios.get(url, { responseType: "arraybuffer" })).data.toString("base64");
console.log(JSON.stringify(read));
