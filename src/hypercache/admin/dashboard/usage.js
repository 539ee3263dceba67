// Who uses the cache: namespaces, prefixes, keys, clients and commands. The node ranks the keys, prefixes and clients
// (rankings.rs), and the page sums the members' counters of the others.

import { missRatioCurve } from "./charts.js";
import { $, setChildren, setText } from "./dom.js";
import {
  UNKNOWN, bytes, clock, count, decodeBase64, isKnown, nanoseconds, percent, rate, readable, untrusted,
} from "./format.js";
import { inspect } from "./inspector.js";
import { RATE_SECONDS, coverage, ratio, sum } from "./model.js";
import { Table, figures } from "./table.js";

/** @typedef {import("./model.js").Model} Model */

const ROWS_SHOWN = 6;
/** A smaller gain in the hit ratio is within the estimate's error. */
const GAIN_MIN = 0.02;
/** Fewer reads say too little about the present. */
const READS_MIN = 30;

/** Each has a space, so that it cannot pass for the name of a namespace. @type {Record<string, string>} */
const SPECIAL_NAMES = { _other: "all others", "-script": "Redis scripts", "-record": "Redis transactions" };
const namespaceName = (/** @type {string} */ name) => Object.hasOwn(SPECIAL_NAMES, name) ? SPECIAL_NAMES[name] : name;

/**
 * Merges the members' rows that have the same key, the largest first.
 * @template T
 * @param {T[]} rows @param {(row: T) => string} keyOf @param {(row: T) => number} size
 */
function merge(rows, keyOf, size) {
  /** @type {Map<string, T[]>} */
  const groups = new Map();
  for (const row of rows) groups.set(keyOf(row), [...groups.get(keyOf(row)) ?? [], row]);
  const merged = [...groups].map(([key, all]) => ({ ...all[0], key, all, size: sum(all, size) }));
  return merged.sort((one, other) => other.size - one.size);
}

/** @param {Model} model */
function namespaceRows(model) {
  const rows = merge(model.reports.flatMap(report => report.usage.namespaces), row => row.name, row => row.bytes);
  return rows.map(row => {
    const [hits, misses, evictions] = ["hits", "misses", "evicted_keys"].map(name => model.rate(`namespace ${row.name} ${name}`));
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

/** The latest client of the member that refuses most. @param {Model} model @param {string} reason */
const refusedClient = (model, reason) => (model.debug?.members ?? []).flatMap(member => member.report?.refusals ?? [])
  .filter(row => row.reason === reason && row.client).sort((one, other) => other.last_minute - one.last_minute)[0]?.client;

/** @param {Model} model */
const refusalRows = model =>
  merge(model.reports.flatMap(report => report.usage.refusals), row => row.reason, row => row.count)
    .map(row => ({ ...row, rate: model.rate(`refusal ${row.reason} count`), client: refusedClient(model, row.reason) }));

/** @type {Table<ReturnType<typeof refusalRows>[0]>} */
const refusals = new Table("refusals", "Refused Redis requests", [
  { head: "Reason", style: "code", text: row => row.reason },
  { head: "Request", style: "prose", text: row => row.what },
  { head: "Commands", style: "prose code",
    text: row => [...new Set(row.all.flatMap(it => it.commands))].sort().join(", ") || UNKNOWN },
  { head: "Client", style: "prose code", text: row => row.client ?? UNKNOWN },
  { head: "Allowed by", text: row => row.setting ?? "no setting" },
  { head: "Cure", style: "prose", text: row => row.all.find(it => it.cure)?.cure ?? UNKNOWN },
  figures("Refused /s", rate, row => row.rate),
  figures("Total", count, row => row.size, { level: () => "bad" }),
]);

/**
 * A list that the node has ranked. `share` gives an amount as a share of the greatest in the list.
 * @template {Amounts} T
 * @param {T[] | undefined} rows @param {(row: T) => string} keyOf
 */
const ranked = (rows, keyOf) => (rows ?? []).map((row, _, all) => ({
  ...row,
  key: keyOf(row),
  share: (/** @type {keyof Amounts} */ field) => ratio(row[field], Math.max(...all.map(it => it[field] ?? 0))),
}));

/** @typedef {Amounts & { key: string, share: (field: keyof Amounts) => Figure }} Ranked */

/**
 * A column with a bar beside each figure.
 * @param {string} head @param {(value: Figure) => string} format @param {keyof Amounts} field @returns {Column<Ranked>}
 */
const amounts = (head, format, field) => figures(head, format, row => row[field], { bar: row => row.share(field) });

/** The node sends the exact bytes of a name that is not text. @param {string} text @param {string | undefined} base64 */
const shown = (text, base64) => base64 ? readable(decodeBase64(base64)).text : untrusted(text);

const keyId = (/** @type {NamedKey} */ row) => `${row.namespace} ${row.key_base64}`;
const prefixId = (/** @type {NamedPrefix} */ row) => `${row.namespace} ${row.prefix_base64} ${row.prefix}`;
const clientId = (/** @type {NamedClient} */ row) => `${row.address} ${row.protocol} ${row.identity} ${row.name_base64} ${row.name}`;
const clientName = (/** @type {NamedClient} */ row) => shown(row.name ?? "", row.name_base64);

/** @type {Column<NamedKey>} */
const BUSIEST_CLIENT = { head: "Busiest client", style: "name code",
  text: ({ busiest_client: client }) => client ? `${client.address ?? "unknown"} ${clientName(client)}`.trim() : UNKNOWN };

/** @type {Column<NamedKey>[]} */
const KEY_COLUMNS = [
  { head: "Key", style: "name code", text: row => readable(decodeBase64(row.key_base64)).text,
    click: row => inspect(row.namespace, decodeBase64(row.key_base64)) },
  { head: "Namespace", style: "name", text: row => namespaceName(row.namespace) },
];

/** @type {Column<NamedPrefix>[]} */
const PREFIX_COLUMNS = [
  { head: "Prefix", style: "name code", text: row => shown(row.prefix, row.prefix_base64) || "(no prefix)" },
  { head: "Namespace", style: "name", text: row => namespaceName(row.namespace) },
];

/** @type {Column<Ranked>[]} */
const COST_COLUMNS = [
  figures("Bytes /s", bytes, row => row.bytes_per_second),
  amounts("Time /s", nanoseconds, "ns_per_second"),
];

/** @type {(id: string, title: string, columns: Column<NamedKey & Ranked>[]) => Table<NamedKey & Ranked>} */
const keyTable = (id, title, columns) => new Table(id, title, [...KEY_COLUMNS, ...columns], ROWS_SHOWN);
/** @type {(id: string, title: string, columns: Column<NamedPrefix & Ranked>[]) => Table<NamedPrefix & Ranked>} */
const prefixTable = (id, title, columns) => new Table(id, title, [...PREFIX_COLUMNS, ...columns], ROWS_SHOWN);

const prefixes = prefixTable("prefixes", "Largest prefixes",
  [figures("Items", count, row => row.items), amounts("Memory", bytes, "bytes")]);
const missed = prefixTable("missed", "Misses by prefix", [amounts("Misses /s", rate, "misses_per_second")]);
const hotKeys = keyTable("hot", "Hot keys", [BUSIEST_CLIENT, amounts("Uses /s", rate, "uses_per_second")]);
const costly = keyTable("costly", "Costliest keys", [BUSIEST_CLIENT, ...COST_COLUMNS]);
const largest = keyTable("largest", "Largest keys", [amounts("Memory", bytes, "bytes")]);

/** @type {Column<NamedClient & Ranked>[]} */
const CLIENT_COLUMNS = [
  { head: "Address", style: "name code", text: row => row.address ?? "unknown" },
  { head: "Name", style: "name code", text: row => clientName(row) || UNKNOWN },
  { head: "Identity", style: "name", text: row => untrusted(row.identity ?? UNKNOWN) },
  { head: "Protocol", text: row => row.protocol },
  figures("Requests /s", rate, row => row.requests_per_second),
  ...COST_COLUMNS,
];
const clients = new Table("clients", "Busiest clients", CLIENT_COLUMNS, ROWS_SHOWN);

/** @param {Rankings | undefined} rankings */
const slowRows = rankings =>
  (rankings?.slow_requests ?? []).map(it => ({ ...it, item: shown(it.key ?? "", it.key_base64), key: `${it.node} ${it.id}` }));

/** Where a request was served. @type {Record<string, string>} */
export const ROUTES = { local: "same core", remote: "other core", forwarded: "other nodes" };

/** @type {Table<ReturnType<typeof slowRows>[0]>} */
const slow = new Table("slow", "Slow requests", [
  { head: "Time", text: row => Date.now() - row.at_ms < 864e5 ? clock(row.at_ms) : new Date(row.at_ms).toLocaleDateString("sv") },
  { head: "Member", style: "name", text: row => row.node },
  { head: "Operation", style: "code", text: row => row.command ?? row.operation },
  { head: "Key", style: "name code", text: row => row.item || UNKNOWN },
  { head: "Client", style: "name code", text: row => `${row.client ?? UNKNOWN} ${untrusted(row.client_name ?? "")}`.trim() },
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

/** Of the curves' minutes, and of all members: one whose reads miss a few keys may have no curve. @param {Model} model */
function recentHitRatio(model) {
  const curves = model.reports.map(report => report.usage.hit_ratio_curve);
  const hits = sum(curves, curve => curve.reads * (curve.points.find(point => point.factor === 1)?.hit_ratio ?? 0));
  return ratio(hits, sum(curves, curve => curve.reads));
}

/** Only an admin learns its name. @param {Model} model */
export function largestHashTag(model) {
  const first = model.debug?.rankings.hash_tags[0];
  return first ? `the hash tag {${shown(first.tag, first.tag_base64)}}` : "one hash tag";
}

/**
 * The curve covers some minutes. This moves it so that it passes through the misses of the present.
 * @param {ReturnType<typeof curvePoints>} points @param {number} before @param {number} now Both are miss ratios.
 */
const shifted = (points, before, now) => points.map(point => {
  const misses = 1 - point.hitRatio;
  // More misses than before are not known to depend on memory. Fewer, as in a cache that has warmed up, shrink them all.
  return { ...point, hitRatio: 1 - Math.min(1, now >= before ? misses + now - before : misses * now / before) };
});

/** @param {Model} model */
function drawCurve(model) {
  const recent = curvePoints(model), own = recent.find(point => point.factor === 1);
  const reads = model.rate("gets") ?? 0, present = reads * RATE_SECONDS >= READS_MIN ? ratio(model.rate("hits"), reads) : null;
  const before = 1 - (own?.hitRatio ?? 0), misses = 1 - (present ?? recentHitRatio(model) ?? 0);
  const points = shifted(recent, before, misses);
  const better = points.find(point => point.factor > 1 && misses - (1 - point.hitRatio) >= GAIN_MIN);
  // Misses that have just begun may come from evictions that the curve has hardly seen yet.
  const isEarly = !better && misses > 2 * before + GAIN_MIN && Boolean(model.rate("evicted"));
  const isCrowded = model.reports.some(report => isKnown(report.crowded_core));
  const missing = `${percent(misses)} of reads ${isKnown(present) ? "miss" : "have missed"}`;
  const answer = isCrowded ? `First split ${largestHashTag(model)}: it fills one core, and can use no other.`
    : !own ? "There are too few reads to tell yet."
    : better ? `Yes. With ${better.factor} times the memory, about ${percent(1 - better.hitRatio)} of reads would miss, ` +
      `instead of ${percent(misses)}.`
      : isEarly ? `It is too early to tell. ${missing}, far more than in the minutes before.`
        : `Hardly. ${missing}, and about as many would with more memory.`;
  const basis = isKnown(present) ? ` The misses are those of the last ${RATE_SECONDS} seconds, and the estimate is from the last few minutes.`
    : " This is an estimate from the last few minutes.";
  setText($("curve-answer"), answer + (own ? basis : "") + coverage(model.members));
  setChildren($("curve"), own && !isEarly ? [points] : [], JSON.stringify, missRatioCurve);
}

/** @param {Model} model */
export function drawUsage(model) {
  const partial = coverage(model.members), none = "No member has reported.";
  const rates = ` Rates cover the last ${RATE_SECONDS} seconds`, totals = `${rates}, and totals the time since each member's start.${partial}`;
  namespaces.draw(namespaceRows(model), "Memory and items include all replicas. Requests that name no namespace use 0." + rates + "." + partial, none);
  commands.draw(commandRows(model), "Refused commands first." + totals, "No commands yet.");
  const refused = refusalRows(model);
  $("refused").hidden = !refused.length;
  refusals.draw(refused, "Applications may hide these errors." + totals);
  drawCurve(model);

  const members = model.debug?.members ?? [], top = model.debug?.rankings;
  const sampled = "Estimated for the last minute." + coverage(members);
  const ifEmpty = (/** @type {string} */ text) => !model.debug ? model.debugProblem
    : members.some(member => member.report) ? text : none;
  prefixes.draw(ranked(top?.prefixes, prefixId), "Estimated from samples, with all replicas." + coverage(members), ifEmpty("No keys yet."));
  hotKeys.draw(ranked(top?.hot_keys, keyId), "Select a key to inspect it. " + sampled, ifEmpty("No key is in heavy use."));
  costly.draw(ranked(top?.costliest_keys, keyId), "By time and bytes together. " + sampled, ifEmpty("No key is costly."));
  largest.draw(ranked(top?.largest_keys, keyId), "With all replicas." + coverage(members), ifEmpty("No value is large."));
  missed.draw(ranked(top?.missed_prefixes, prefixId), sampled, ifEmpty("Hardly any read misses."));
  clients.draw(ranked(top?.busiest_clients, clientId), sampled, ifEmpty("No client is busy."));
  slow.draw(slowRows(top), "The latest requests that took longer than HYPERCACHE_SLOW_REQUEST." + coverage(members),
    ifEmpty("No request has taken longer than HYPERCACHE_SLOW_REQUEST."));
}
