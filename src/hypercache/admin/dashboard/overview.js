// The top of the page: the verdict, the cluster's totals, and a row for each member.

import { drawSparkline, sparkline } from "./charts.js";
import { $, SHAPES, element, icon, setAttribute, setChildren, setIcon, setText } from "./dom.js";
import { UNKNOWN, bytes, count, duration, isKnown, list, nanoseconds, perSecond, percent, plural, rate } from "./format.js";
import { RATE_SECONDS, coverage, quantile, ratio, sum } from "./model.js";
import { Table, figures } from "./table.js";

/** @typedef {import("./model.js").Model} Model */

const HISTORY_SECONDS = 600;
/** A shorter history is stretched to this, so that there is something to see. */
const CHART_SECONDS_MIN = 30;
/** The node's history has no place this close to a point that the page has seen itself. */
const UNSEEN_SECONDS_MIN = 3;
const ICON_COLOURS = { ok: "1f8f50", info: "1a73c9", warn: "d98200", bad: "d0322a", off: "75818d" };

const verdictIcon = $("verdict-icon").appendChild(icon());

/** @param {Verdict} verdict */
export function drawVerdict({ level, word, reasons }) {
  setIcon(verdictIcon, level);
  setText($("word"), word);
  $("verdict").style.borderLeftColor = `var(--${level})`;
  const make = () => element("li", { class: "state" }, icon(), element("p", {}, element("span"), element("span")));
  const link = (/** @type {string} */ name) => element("span", {}, " ",
    element("a", { href: "runbooks#:~:text=" + encodeURIComponent("## " + name) }, "Runbook: " + name));
  setChildren($("reasons"), reasons, reason => reason.key, make, (line, reason) => {
    const [text, links] = line.children[1].children;
    setIcon(line.children[0], reason.level);
    setText(text, reason.text);
    setChildren(links, reason.runbooks ?? [], name => name, link);
  });
  document.title = word + " \u00b7 hypercache";
  setAttribute($("icon"), "href", "data:image/svg+xml,%3Csvg xmlns='http://www.w3.org/2000/svg' viewBox='0 0 16 16'%3E" +
    `%3Cpath fill-rule='evenodd' fill='%23${ICON_COLOURS[level]}' d='${SHAPES[level]}'/%3E%3C/svg%3E`);
}

/** @param {StatsReport[]} reports @param {string} name */
const ofCores = (reports, name) =>
  reports.length ? sum(reports, report => sum(report.stats.cores, core => core[name])) : null;

/** @param {Model} model @param {number} share */
const latency = (model, share) => quantile(model.periods().flatMap(period => period.histograms()), share);

/** @param {Model} model */
const memoryLimit = model => sum(model.reports, report => report.stats.memory.limit_bytes);

/**
 * `field` names a tile's figure in the node's history.
 * @type {{ label: string, field: string, format: (value: Figure) => string, value: (model: Model) => Figure,
 *   note: (model: Model) => string, top?: (model: Model) => number }[]}
 */
const TILES = [
  { label: "Requests", field: "requests_per_second", format: perSecond, value: model => model.rate("requests"),
    note: model => plural(ofCores(model.reports, "connections") ?? 0, "connection", "connections") },
  { label: "Hit ratio", field: "hit_ratio", format: percent, value: model => ratio(model.rate("hits"), model.rate("gets")), top: () => 1,
    note: model => "of " + rate(model.rate("gets")) + " reads /s" },
  { label: "Latency, p99", field: "latency_p99_ns", format: nanoseconds, value: model => latency(model, 0.99),
    note: model => "median " + nanoseconds(latency(model, 0.5)) },
  { label: "Keys", field: "keys", format: count, value: model => model.cluster?.keys?.count,
    note: model => model.cluster?.keys?.is_estimate ? "estimate, no replicas" : "without replicas" },
  { label: "Memory", field: "memory_bytes", format: bytes, value: model => ofCores(model.reports, "bytes"), top: memoryLimit,
    note: model => percent(ratio(ofCores(model.reports, "bytes"), memoryLimit(model))) + " of " + bytes(memoryLimit(model)) },
  { label: "Evictions", field: "evictions_per_second", format: perSecond, value: model => model.rate("evicted_keys"),
    note: model => rate(model.rate("expired_keys")) + " expiries /s" },
  { label: "Errors", field: "errors_per_second", format: perSecond, value: model => model.rate("command errors"),
    note: model => rate(model.rate("command refused")) + " refused /s" },
];

/** The history of each tile. It belongs to a model, and goes with it. @type {WeakMap<Model, import("./charts.js").Point[][]>} */
const histories = new WeakMap();

/** Adds the model's present totals to their history. @param {Model} model */
export function recordTotals(model) {
  const now = performance.now() / 1000, before = histories.get(model);
  histories.set(model, TILES.map((tile, at) =>
    [...(before?.[at] ?? []).filter(([time]) => now - time <= HISTORY_SECONDS), [now, tile.value(model)]]));
}

/** The members that the node's history lacks. @type {WeakMap<Model, string[]>} */
const withoutHistory = new WeakMap();

/** Fills the time in which the page has not looked with what the members remember. @param {Model} model @param {ClusterHistory} history */
export function recordHistory(model, { points, not_reporting }) {
  const now = performance.now() / 1000, before = histories.get(model);
  histories.set(model, TILES.map((tile, at) => {
    const seen = before?.[at] ?? [];
    /** @type {import("./charts.js").Point[]} */
    const told = points.map(point => [now - (point.seconds_ago ?? 0), point[tile.field]]);
    const unseen = told.filter(([time]) => !seen.some(([other]) => Math.abs(other - time) < UNSEEN_SECONDS_MIN));
    return [...unseen, ...seen].sort((one, other) => one[0] - other[0]);
  }));
  withoutHistory.set(model, not_reporting);
}

/** @param {Model} model @returns {number} The seconds that the charts cover. */
function chartSeconds(model) {
  const points = histories.get(model)?.[0] ?? [];
  return Math.max(CHART_SECONDS_MIN, (points.at(-1)?.[0] ?? 0) - (points[0]?.[0] ?? 0));
}

/** @param {Model} model */
function drawTiles(model) {
  const make = (/** @type {{ label: string }} */ { label }) => element("div", { class: "panel tile" },
    element("h3", {}, label), element("p", { class: "big" }), element("p", { class: "note" }), sparkline(),
    element("p", { class: "note peak" }));
  const seconds = chartSeconds(model), lacking = withoutHistory.get(model) ?? [];
  const span = duration(seconds < 120 ? seconds : 60 * Math.round(seconds / 60));
  setText($("windows"), `Rates, hit ratio and latency cover the last ${RATE_SECONDS} seconds, and charts and peaks the last ${span}.` +
    (lacking.length ? ` Their earlier part lacks ${list(lacking)}.` : ""));
  setChildren($("tiles"), TILES, tile => tile.label, make, (node, tile) => {
    const [, big, note, chart, footer] = node.children;
    const points = histories.get(model)?.[TILES.indexOf(tile)] ?? [];
    // The value is the history's last point, so it cannot exceed the peak.
    const value = points.at(-1)?.[1];
    const peak = Math.max(...points.map(point => point[1]).filter(isKnown));
    setText(big, tile.format(value));
    setText(note, tile.note(model));
    setText(footer, "peak " + tile.format(peak));
    drawSparkline(chart, points, tile.top?.(model) || peak * 1.1 || 1, seconds);
    setAttribute(chart, "aria-label", `${tile.label}, last ${span}: peak ${tile.format(peak)}`);
  });
}

/** @param {Member} member @returns {[string, Level]} */
function stateOf({ state, draining, reporting, report }) {
  if (state === "dead") return draining ? ["stopped", "warn"] : [state, "bad"];
  if (state !== "alive") return [state, "warn"];
  if (reporting === "late") return ["slow", "warn"];
  if (reporting === "silent") return ["not answering", "warn"];
  if (draining) return ["draining", "info"];
  return report?.stats.bootstrapping ? ["bootstrapping", "info"] : [state, "ok"];
}

/** @param {Model} model @param {Member} member */
function memberRow(model, member) {
  const period = model.period(member), stats = member.report?.stats;
  const reports = member.report ? [member.report] : [], histograms = period?.histograms() ?? [];
  return {
    key: member.id,
    state: stateOf(member),
    zone: member.zone || UNKNOWN,
    requests: period?.rate("requests"),
    busiest: 0,
    cpu: ratio(period?.rate("busy_us"), 1e6 * (stats?.cores.length ?? 0)),
    memory: stats?.memory.store_bytes,
    limit: stats?.memory.limit_bytes,
    items: ofCores(reports, "items"),
    hitRatio: ratio(period?.growth("hits"), period?.growth("gets")),
    p50: quantile(histograms, 0.5),
    p99: quantile(histograms, 0.99),
    connections: ofCores(reports, "connections"),
    version: stats?.version ?? UNKNOWN,
    uptime: stats?.uptime_seconds,
  };
}

/** @type {Table<ReturnType<typeof memberRow>>} */
const members = new Table("members", "Members", [
  { head: "Member", style: "name", text: row => row.key },
  { head: "State", text: row => row.state[0], icon: row => row.state[1] },
  figures("Requests /s", rate, row => row.requests, { bar: row => ratio(row.requests, row.busiest) }),
  figures("CPU", percent, row => row.cpu),
  { head: "Memory", style: "number", bar: row => ratio(row.memory, row.limit),
    text: row => isKnown(row.memory) ? bytes(row.memory) + " of " + bytes(row.limit) : UNKNOWN },
  figures("p50", nanoseconds, row => row.p50),
  figures("p99", nanoseconds, row => row.p99),
  figures("Hit ratio", percent, row => row.hitRatio),
  figures("Items", count, row => row.items),
  figures("Connections", count, row => row.connections),
  { head: "Zone", text: row => row.zone },
  { head: "Version", text: row => row.version },
  figures("Uptime", duration, row => row.uptime),
], 12);

/** @param {Model} model */
export function drawOverview(model) {
  drawTiles(model);
  const rows = model.members.map(member => memberRow(model, member));
  const busiest = Math.max(...rows.map(row => row.requests ?? 0));
  const isWell = (/** @type {typeof rows[0]} */ row) => Number(row.state[1] === "ok");
  // In a large cluster, a member in trouble must be among the rows that are shown.
  rows.sort((one, other) => isWell(one) - isWell(other));
  const partial = coverage(model.members).replace("From", "The totals above are from");
  members.draw(rows.map(row => ({ ...row, busiest })),
    `Rates, hit ratios and the latency of single-key requests over the last ${RATE_SECONDS} seconds. Items include replicas.${partial}`);
}
