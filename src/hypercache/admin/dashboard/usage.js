// Who uses the cache: namespaces, prefixes, keys, clients and commands, summed over the members.

import { missRatioCurve } from "./charts.js";
import { $, setChildren, setText } from "./dom.js";
import {
  UNKNOWN, bytes, clock, count, decodeBase64, isKnown, nanoseconds, percent, rate, readable, untrusted,
} from "./format.js";
import { inspect } from "./inspector.js";
import { coverage, ratio, sum } from "./model.js";
import { Table, figures } from "./table.js";

/** @typedef {import("./model.js").Model} Model */

const ROWS_SHOWN = 6;
/** A smaller gain in the hit ratio is within the estimate's error. */
const GAIN_MIN = 0.02;

/** Each has a space, so that it cannot pass for the name of a namespace. @type {Record<string, string>} */
const SPECIAL_NAMES = { _other: "all others", "-script": "Redis scripts", "-record": "Redis transactions" };
const namespaceName = (/** @type {string} */ name) => Object.hasOwn(SPECIAL_NAMES, name) ? SPECIAL_NAMES[name] : name;

/**
 * Merges the members' rows that have the same key, the largest first. `share` is of the largest.
 * @template T
 * @param {T[]} rows @param {(row: T) => string} keyOf @param {(row: T) => number} size
 */
function merge(rows, keyOf, size) {
  /** @type {Map<string, T[]>} */
  const groups = new Map();
  for (const row of rows) groups.set(keyOf(row), [...groups.get(keyOf(row)) ?? [], row]);
  const merged = [...groups].map(([key, all]) => ({ ...all[0], key, all, size: sum(all, size) }));
  merged.sort((one, other) => other.size - one.size);
  return merged.map(row => ({ ...row, share: ratio(row.size, merged[0].size) }));
}

/** @param {Model} model */
function namespaceRows(model) {
  const rows = merge(model.reports.flatMap(report => report.usage.namespaces), row => row.name, row => row.bytes);
  return rows.map(row => {
    const [hits, misses, evictions] = ["hits", "misses", "evictions"].map(name => model.rate(`namespace ${row.name} ${name}`));
    const reads = isKnown(hits) && isKnown(misses) ? hits + misses : null;
    return { ...row, reads, evictionRate: evictions, hitRatio: ratio(hits, reads),
      quota: sum(row.all, it => it.quota_bytes) || null };
  });
}

/** @type {Table<ReturnType<typeof namespaceRows>[0]>} */
const namespaces = new Table("namespaces", "Namespaces", [
  { head: "Namespace", style: "name", text: row => namespaceName(row.name) },
  figures("Memory", bytes, row => row.size),
  { head: "Quota", style: "number",
    text: row => row.quota ? percent(row.size / row.quota) + " of " + bytes(row.quota) : UNKNOWN },
  figures("Items", count, row => sum(row.all, it => it.items)),
  figures("Reads /s", rate, row => row.reads),
  figures("Hit ratio", percent, row => row.hitRatio),
  figures("Evictions /s", rate, row => row.evictionRate),
], ROWS_SHOWN);

/** @param {Model} model */
function commandRows(model) {
  const all = model.reports.flatMap(report => report.usage.commands);
  const rows = merge(all, row => `${row.protocol} ${row.command}`, row => row.requests).map(row => ({
    ...row,
    rate: model.rate(row.key + " requests"),
    refused: sum(row.all, it => it.refused),
    failed: sum(row.all, it => it.errors - it.refused),
  }));
  return rows.sort((one, other) => other.refused - one.refused || other.failed - one.failed);
}

/** @type {Table<ReturnType<typeof commandRows>[0]>} */
const commands = new Table("commands", "Commands", [
  { head: "Command", style: "name code", text: row => row.command === "_other" ? "(unknown)" : row.command },
  { head: "Protocol", text: row => row.protocol },
  figures("Requests /s", rate, row => row.rate),
  figures("Total", count, row => row.size),
  figures("Refused", count, row => row.refused, { level: row => row.refused ? "bad" : "off" }),
  figures("Failed", count, row => row.failed, { level: row => row.failed ? "warn" : "off" }),
], ROWS_SHOWN);

/** @param {Model} model */
const refusalRows = model =>
  merge(model.reports.flatMap(report => report.usage.refusals ?? []), row => row.reason, row => row.count)
    .map(row => ({ ...row, rate: model.rate(`refusal ${row.reason} count`) }));

/** @type {Table<ReturnType<typeof refusalRows>[0]>} */
const refusals = new Table("refusals", "Refused Redis requests", [
  { head: "Reason", style: "code", text: row => row.reason },
  { head: "Request", style: "prose", text: row => row.what },
  { head: "Commands", style: "prose code",
    text: row => [...new Set(row.all.flatMap(it => it.commands))].sort().join(", ") || UNKNOWN },
  { head: "Allowed by", text: row => row.setting ?? "no setting" },
  figures("Refused /s", rate, row => row.rate),
  figures("Total", count, row => row.size, { level: () => "bad" }),
]);

/** @param {DebugReport[]} reports */
const prefixRows = reports =>
  merge(reports.flatMap(it => it.usage.prefixes), row => `${row.namespace} ${row.prefix}`, row => row.bytes);

/** @type {Table<ReturnType<typeof prefixRows>[0]>} */
const prefixes = new Table("prefixes", "Largest prefixes", [
  { head: "Prefix", style: "name code", text: row => untrusted(row.prefix) || "(no prefix)" },
  { head: "Namespace", style: "name", text: row => namespaceName(row.namespace) },
  figures("Items", count, row => sum(row.all, it => it.items)),
  figures("Memory", bytes, row => row.size, { bar: row => row.share }),
], ROWS_SHOWN);

/** @param {DebugReport[]} reports */
const hotKeyRows = reports =>
  merge(reports.flatMap(it => it.usage.hot_keys), keyId, row => row.uses_per_second);

/** @type {Column<NamedKey>[]} */
const KEY_COLUMNS = [
  { head: "Key", style: "name code", text: row => readable(decodeBase64(row.key_base64)).text,
    click: row => inspect(row.namespace, decodeBase64(row.key_base64)) },
  { head: "Namespace", style: "name", text: row => namespaceName(row.namespace) },
];

/** @type {Column<{all: Costs[], share: number | null}>[]} */
const COST_COLUMNS = [
  figures("Bytes /s", bytes, row => sum(row.all, it => it.bytes_per_second) || null),
  figures("Time /s", nanoseconds, row => sum(row.all, it => it.ns_per_second) || null, { bar: row => row.share }),
];

/** Sending a byte takes the kernel about a nanosecond. @param {Costs} row */
const cost = row => (row.ns_per_second ?? 0) + (row.bytes_per_second ?? 0);
const keyId = (/** @type {NamedKey} */ row) => `${row.namespace} ${row.key_base64}`;

/** @type {Table<ReturnType<typeof hotKeyRows>[0]>} */
const hotKeys = new Table("hot", "Hot keys", [
  ...KEY_COLUMNS,
  figures("Uses /s", rate, row => row.size, { bar: row => row.share }),
], ROWS_SHOWN);

/** @param {DebugReport[]} reports */
const costlyRows = reports =>
  merge(reports.flatMap(({ usage }) => [...usage.keys_by_time ?? [], ...usage.keys_by_bytes ?? []]), keyId, cost);

/** @type {Column<ReturnType<typeof costlyRows>[0]>[]} */
const costlyColumns = [...KEY_COLUMNS, ...COST_COLUMNS];
const costly = new Table("costly", "Costliest keys", costlyColumns, ROWS_SHOWN);

/** @param {DebugReport[]} reports */
const largestRows = reports => merge(reports.flatMap(it => it.usage.largest_keys ?? []), keyId, row => row.bytes);

/** @type {Table<ReturnType<typeof largestRows>[0]>} */
const largest = new Table("largest", "Largest keys", [
  ...KEY_COLUMNS,
  figures("Memory", bytes, row => row.size, { bar: row => row.share }),
], ROWS_SHOWN);

/** @param {DebugReport[]} reports */
const missedRows = reports => merge(reports.flatMap(it => it.usage.missed_prefixes ?? []),
  row => `${row.namespace} ${row.prefix}`, row => row.misses_per_second);

/** @type {Table<ReturnType<typeof missedRows>[0]>} */
const missed = new Table("missed", "Misses by prefix", [
  { head: "Prefix", style: "name code", text: row => untrusted(row.prefix) || "(no prefix)" },
  { head: "Namespace", style: "name", text: row => namespaceName(row.namespace) },
  figures("Misses /s", rate, row => row.size, { bar: row => row.share }),
], ROWS_SHOWN);

/** @param {DebugReport[]} reports */
const clientRows = reports => merge(
  reports.flatMap(({ usage }) => [...usage.clients, ...usage.clients_by_time ?? [], ...usage.clients_by_bytes ?? []]),
  row => `${row.address} ${row.protocol} ${row.identity}`, row => cost(row) + (row.requests_per_second ?? 0));

/** @type {Table<ReturnType<typeof clientRows>[0]>} */
const clients = new Table("clients", "Busiest clients", [
  { head: "Address", style: "name code", text: row => row.address ?? "unknown" },
  { head: "Identity", style: "name", text: row => untrusted(row.identity ?? UNKNOWN) },
  { head: "Protocol", text: row => row.protocol },
  figures("Requests /s", rate, row => sum(row.all, it => it.requests_per_second) || null),
  ...COST_COLUMNS,
], ROWS_SHOWN);

/** @param {Member<DebugReport>[]} members */
const slowRows = members => members
  .flatMap(({ id, report }) => (report?.slow_requests ?? []).map(it => ({ ...it, item: it.key, key: `${id} ${it.id}`, member: id })))
  .sort((one, other) => other.at_ms - one.at_ms).slice(0, 50);

/** Where a request was served. @type {Record<string, string>} */
export const ROUTES = { local: "same core", remote: "other core", forwarded: "other nodes" };

/** @type {Table<ReturnType<typeof slowRows>[0]>} */
const slow = new Table("slow", "Slow requests", [
  { head: "Time", text: row => Date.now() - row.at_ms < 864e5 ? clock(row.at_ms) : new Date(row.at_ms).toLocaleDateString("sv") },
  { head: "Member", style: "name", text: row => row.member },
  { head: "Operation", style: "code", text: row => row.command ?? row.operation },
  { head: "Key", style: "name code", text: row => untrusted(row.item || UNKNOWN) },
  { head: "Client", style: "name code", text: row => row.client ?? UNKNOWN },
  { head: "Served by", text: row => ROUTES[row.via] ?? row.via },
  figures("Duration", nanoseconds, row => 1000 * row.duration_us),
], ROWS_SHOWN);

/** The members' curves, averaged by their reads. @param {Model} model */
function curvePoints(model) {
  const curves = model.reports.map(report => report.usage.hit_ratio_curve);
  const known = curves.filter(curve => curve.reads && curve.points.every(point => isKnown(point.hit_ratio)));
  return (known[0]?.points ?? []).map(({ factor }, at) => ({
    factor,
    memory: sum(curves, curve => curve.points[at]?.memory_bytes),
    hitRatio: sum(known, curve => curve.reads * (curve.points[at].hit_ratio ?? 0)) / sum(known, curve => curve.reads),
  }));
}

/** Only an admin learns its name. @param {Model} model */
export function largestHashTag(model) {
  const tags = (model.debug?.members ?? []).flatMap(member => member.report?.usage.hash_tags ?? []);
  const [first] = merge(tags, row => row.tag, row => row.bytes);
  return first ? `the hash tag {${untrusted(first.tag)}}` : "one hash tag";
}

/** @param {Model} model */
function drawCurve(model) {
  const points = curvePoints(model);
  const now = points.find(point => point.factor === 1);
  const better = now && points.find(point => point.factor > 1 && point.hitRatio - now.hitRatio >= GAIN_MIN);
  const isCrowded = model.reports.some(report => isKnown(report.crowded_core));
  const answer = isCrowded ? `First split ${largestHashTag(model)}: it fills one core, and can use no other.`
    : !now ? "There are too few reads to tell yet."
    : better ? `Yes. With ${better.factor} times the memory, about ${percent(1 - better.hitRatio)} of reads would miss, ` +
      `instead of ${percent(1 - now.hitRatio)}.`
      : `Hardly. ${percent(1 - now.hitRatio)} of reads miss, and about as many would with more memory.`;
  setText($("curve-answer"), answer + (now ? " This is an estimate from the last few minutes." : "") + coverage(model.members));
  setChildren($("curve"), now ? [points] : [], JSON.stringify, missRatioCurve);
}

/** @param {Model} model */
export function drawUsage(model) {
  const partial = coverage(model.members), none = "No member has reported.";
  namespaces.draw(namespaceRows(model), "Sums over all replicas. Requests that name no namespace use 0." + partial, none);
  commands.draw(commandRows(model), "Refused commands first. Totals are since each member's start." + partial,
    "No commands yet.");
  const refused = refusalRows(model);
  $("refused").hidden = !refused.length;
  refusals.draw(refused, "Applications may hide these errors. Totals are since each member's start." + partial);
  drawCurve(model);

  const members = model.debug?.members ?? [], reports = members.flatMap(member => member.report ?? []);
  const sampled = "Estimated from samples." + coverage(members);
  const ifEmpty = (/** @type {string} */ text) => !model.debug ? model.debugProblem : reports.length ? text : none;
  prefixes.draw(prefixRows(reports), sampled, ifEmpty("No keys yet."));
  hotKeys.draw(hotKeyRows(reports), "Select a key to inspect it. " + sampled, ifEmpty("No key is in heavy use."));
  costly.draw(costlyRows(reports), sampled, ifEmpty("No key is costly."));
  largest.draw(largestRows(reports), "With all replicas." + coverage(members), ifEmpty("No value is large."));
  missed.draw(missedRows(reports), sampled, ifEmpty("Hardly any read misses."));
  clients.draw(clientRows(reports), sampled, ifEmpty("No client is busy."));
  slow.draw(slowRows(members), "The latest requests that took longer than HYPERCACHE_SLOW_REQUEST." + coverage(members),
    ifEmpty("No request has taken longer than HYPERCACHE_SLOW_REQUEST."));
}
