// The key inspector. The node decides what the caller may see.

import { Failure, get } from "./api.js";
import { $, input, setFacts, setText } from "./dom.js";
import { bytes, clock, count, decodeBase64, duration, isKnown, readable, untrusted } from "./format.js";

const HINT = $("inspected").textContent ?? "";

/** Counts lookups, so that a slow response cannot replace a later one. */
let lookups = 0;

/** The key in the form, percent-encoded. */
function encodedKey() {
  const escape = (/** @type {string} */ text) =>
    Array.from(new TextEncoder().encode(text), byte => "%" + byte.toString(16).padStart(2, "0")).join("");
  const parts = input("escapes").checked ? input("key").value.split(/\\x([0-9a-f]{2})/i) : [input("key").value];
  return parts.map((part, at) => at % 2 ? "%" + part : escape(part)).join("");
}

/** @param {string} message @param {Fact[]} facts */
function show(message, facts = [], value = "", isError = false) {
  setText($("inspected"), message);
  $("inspected").className = isError ? "note error" : "note";
  setFacts("item", facts);
  setText($("value"), value);
  $("value").hidden = !value;
}

/** @param {Inspection} inspection */
function showItem({ item, owners, partition }) {
  /** @type {Fact[]} */
  const facts = [["Read at", clock(Date.now())], ["Owners", owners.join(", ")], ["Partition", String(partition)]];
  if (!item) return show("The key is not in the cache.", facts);
  facts.push(["Type", item.type], ["Size", bytes(item.bytes)],
    ["Expires", isKnown(item.ttl_ms) ? "in " + duration(item.ttl_ms / 1000) : "never"],
    ["Version", item.version], ["Written through", item.written_by]);
  if (isKnown(item.fresh_ms)) facts.push(["Stale", item.fresh_ms ? "in " + duration(item.fresh_ms / 1000) : "yes"]);
  if (item.content_type) facts.push(["Content type", untrusted(item.content_type)]);
  if (item.content_encoding) facts.push(["Content encoding", untrusted(item.content_encoding)]);
  if (item.flags) facts.push(["memcached flags", String(item.flags)]);
  if (item.value_withheld) return show(`Found. The value is not shown, because ${item.value_withheld}.`, facts);
  if (item.elements) {
    const lines = item.elements.map(({ name_base64: name, value_base64: value, cut }) => {
      const parts = [name, value].flatMap(part => part === null ? [] : readable(decodeBase64(part), { isValue: true, isCut: cut }).text);
      // The further lines of an element are indented, so that they cannot pass for other elements.
      return parts.join(" = ").replace(/\r\n?|\n/g, "\n  ") + (cut ? "\u2026" : "");
    });
    facts.push(["Elements", count(item.length)]);
    return show(lines.length === item.length ? "Found." : `Found. These are the first ${lines.length} elements.`,
      facts, lines.join("\n"));
  }
  const data = decodeBase64(item.value_base64 ?? ""), isCut = data.length < item.bytes;
  const { text, isEscaped } = readable(data, { isValue: true, isCut });
  show("Found." + (isCut ? ` These are the first ${count(data.length)} bytes.` : "") +
    (isEscaped ? " Bytes that are not visible text appear as \\xNN." : ""), facts, text);
}

async function lookUp() {
  const lookup = ++lookups, namespace = input("namespace").value.trim();
  show("Looking it up.");
  /** @type {Inspection | Failure} */
  const found = await get(`debug/key?key=${encodedKey()}&namespace=${encodeURIComponent(namespace || "0")}`);
  if (lookup !== lookups) return;
  if (found instanceof Failure) show(`The lookup failed: ${found.message}.`, [], "", true);
  else showItem(found);
}

/** Fills in the form, and looks the key up. @param {string} namespace @param {Uint8Array} key */
export function inspect(namespace, key) {
  const { text, isEscaped } = readable(key);
  input("key").value = text;
  input("escapes").checked = isEscaped;
  input("namespace").value = namespace === "0" ? "" : namespace;
  $("key").focus();
  $("inspector").scrollIntoView({ block: "center" });
  lookUp();
}

export function clearInspector() {
  lookups += 1;
  /** @type {HTMLFormElement} */ ($("inspect-form")).reset();
  show(HINT);
}

$("inspect-form").addEventListener("submit", event => {
  event.preventDefault();
  lookUp();
});
