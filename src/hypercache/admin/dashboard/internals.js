// The folded parts of the page: events, one member's cores and replication, and the configuration.

import { Failure, get } from "./api.js";
import { $, element, input, setChildren, setFacts } from "./dom.js";
import { bytes, clock, count, list, nanoseconds, percent, rate } from "./format.js";
import { RATE_SECONDS, TREND_SECONDS, quantile, ratio, sum } from "./model.js";
import { Table, figures } from "./table.js";
import { ROUTES } from "./usage.js";

/** @typedef {import("./model.js").Model} Model */
/** @typedef {import("./model.js").Period} Period */

/** @type {Partitions | null} */
let partitions = null;
/** @type {Fact[]} */
let settings = [];

/** Loads what only an unfolded part shows. */
export async function loadInternals() {
  if ($("internals").hasAttribute("open")) {
    /** @type {Partitions | Failure} */
    const loaded = await get("cluster/partitions");
    partitions = loaded instanceof Failure ? null : loaded;
  }
  if ($("configuration").hasAttribute("open")) {
    /** @type {{ settings: Record<string, string> } | Failure} */
    const config = await get("config");
    settings = config instanceof Failure ? [["Not available", config.message]]
      : Object.entries(config.settings).map(([name, value]) => [name, value || "not set"]);
  }
}

/** @param {Member} member */
const owned = member => partitions?.owned[partitions.members.indexOf(member.id)];

/** @type {Table<Member & { key: string }>} */
const membership = new Table("partitions", "Membership and partitions", [
  { head: "Member", style: "name", text: row => row.id },
  { head: "Peer address", style: "code", text: row => row.address },
  { head: "Incarnation", style: "number", text: row => String(row.incarnation) },
  figures("Primary of", count, row => owned(row)?.primary, { bar: row => ratio(owned(row)?.primary, partitions?.count) }),
  figures("Replica of", count, row => owned(row)?.replica),
  figures("Left to copy", count, row => row.report?.rebalance.partitionsToGo),
]);

/** @type {Table<Latency & { key: string, seconds: number }>} */
const latency = new Table("latency", "Latency by operation", [
  { head: "Operation", style: "code", text: row => row.operation },
  { head: "Served by", text: row => ROUTES[row.via] ?? row.via },
  figures("Requests /s", rate, row => row.count / row.seconds),
  figures("Mean", nanoseconds, row => ratio(row.sum_ns, row.count)),
  ...[50, 90, 99, 99.9].map(part =>
    figures("p" + part, nanoseconds, (/** @type {Latency} */ row) => quantile([row.buckets], part / 100))),
]);

/** @type {Table<{ key: string, now: Counters, rate: (name: string) => Figure }>} */
const cores = new Table("cores", "Cores", [
  { head: "Core", text: row => row.key },
  figures("Requests /s", rate, row => row.rate("requests")),
  figures("CPU", percent, row => ratio(row.rate("busy_us"), 1e6), { bar: row => ratio(row.rate("busy_us"), 1e6) }),
  figures("Polling", percent, row => ratio(row.rate("polling_us"), 1e6)),
  figures("Hit ratio", percent, row => ratio(row.rate("hits"), row.rate("gets"))),
  figures("For other cores /s", rate, row => row.rate("operations_for_others")),
  figures("Mailbox", count, row => row.now.mailbox_depth),
  figures("Longest stall", nanoseconds, row => row.now.stall_ns_max),
  figures("Items", count, row => row.now.items),
  figures("Memory", bytes, row => row.now.bytes),
  figures("Tombstones", count, row => row.now.tombstones),
  figures("Evictions /s", rate, row => row.rate("evicted")),
  figures("Expiries /s", rate, row => row.rate("expired")),
  figures("Connections", count, row => row.now.connections),
]);

/** @param {StatsReport} report @param {Period | null} minute @returns {Record<string, Fact[]>} */
function factsOf({ stats, metrics, rebalance }, minute) {
  const { memory } = stats;
  /** A counter, coloured while it grows. @param {string} term @param {string} name @param {Level | ""} level @returns {Fact} */
  const counter = (term, name, level = "") => [term, count(metrics[name]), minute?.growth(name) ? level : ""];
  return {
    rebalance: [
      ["Stage", rebalance.stage],
      ["Epoch", count(rebalance.epoch)],
      ["Owners", list(rebalance.owners) || "none"],
      ["Next owners", list(rebalance.ownersAlso) || "none"],
      ["Keys copied", count(rebalance.keysCopied)],
      ["Bytes copied", bytes(rebalance.bytesCopied)],
      ["Partitions waiting to be dropped", count(rebalance.partitionsRetired)],
      ["Partitions dropped", count(rebalance.partitionsDropped)],
      counter("Partition copies that timed out", "BootstrapTimeouts", "warn"),
    ],
    hints: [
      ["Hints waiting", `${count(metrics.HintsKept)} (${bytes(metrics.HintedBytes)})`],
      counter("Hints queued", "HintedQueued"),
      counter("Hints replayed", "HintedReplayed"),
      counter("Hints expired", "HintedExpired", "warn"),
      counter("Hints dropped at a member's limit", "HintedDropped", "warn"),
      counter("Hints dropped at the total limit", "HintedGlobalDropped", "warn"),
      counter("Write quorum failures", "WriteQuorumFailures", "bad"),
      counter("Read quorum failures", "ReadQuorumFailures", "bad"),
      counter("Read repairs", "ReadRepair"),
      counter("Keys repaired in the background", "MerkleKeysPulled"),
      ["Last repair error", metrics.LastAutoSyncError || "none", metrics.LastAutoSyncError ? "warn" : ""],
    ],
    process: [
      ["Resident memory", bytes(memory.resident_bytes) +
        (memory.process_limit_bytes ? " of " + bytes(memory.process_limit_bytes) : "")],
      ["Requests in flight", bytes(memory.buffered_bytes) + " of " + bytes(memory.buffer_limit_bytes)],
      ["I/O driver", stats.driver + (stats.pinned ? ", pinned cores" : "")],
      ["Busy polling", stats.busy_poll_us ? nanoseconds(stats.busy_poll_us * 1000) + " after each request" : "off"],
      ["Slow requests", count(sum(stats.cores, core => core.slow_requests))],
      counter("Heartbeats answered", "HeartbeatSuccess"),
      counter("Heartbeats missed", "HeartbeatFailure", "warn"),
      counter("Indirect probes failed", "IndirectProbeFailure"),
      counter("Members removed", "NodesRemoved"),
      counter("Reads that bypassed the primary", "ReadPrimaryPromote"),
    ],
  };
}

/** @param {Model} model */
export function drawInternals(model) {
  setChildren($("events"), model.events, event => event.key,
    event => element("li", {}, element("time", {}, clock(event.at)), event.text));
  setFacts("config", model.cluster ? settings : []);
  membership.draw(model.members.map(member => ({ ...member, key: member.id })),
    "Partitions of each member, in the view of this node.");
  setChildren($("member"), model.members, member => member.id, member => element("option", { value: member.id }, member.id));

  const member = model.members.find(it => it.id === input("member").value);
  const report = member?.report, period = member && model.period(member);
  const recent = `Over the last ${RATE_SECONDS} seconds.`, none = "This member has not reported.";
  const latencies = period?.latencies().map(it => ({ ...it, key: it.operation + it.via, seconds: period.seconds }));
  latency.draw(latencies ?? [], recent, report ? "No requests yet." : none);
  cores.draw((report?.stats.cores ?? []).map(now =>
    ({ key: String(now.core), now, rate: name => period?.rate(`core ${now.core} ${name}`) })), recent, none);
  const facts = report ? factsOf(report, model.period(member, TREND_SECONDS)) : {};
  for (const id of ["rebalance", "hints", "process"]) setFacts(id, facts[id] ?? []);
}
