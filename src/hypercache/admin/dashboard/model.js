// What the page knows of the cluster, and the rates and quantiles that follow from its counters.

import { byName, isKnown } from "./format.js";

/** Rates and latencies are of this period. */
export const RATE_SECONDS = 10;
/** Failures are remembered for this long. */
export const TREND_SECONDS = 60;
const EVENTS_MAX = 30;

/** @template T @param {T[]} items @param {(item: T) => Figure} value Unknown values count as 0. */
export const sum = (items, value) => items.reduce((total, item) => total + (value(item) || 0), 0);

/** @param {Figure} part @param {Figure} whole */
export const ratio = (part, whole) => isKnown(part) && whole ? part / whole : null;

/** The bound below which this share of all the histograms' counts lies. @param {Buckets[]} histograms @param {number} share */
export function quantile(histograms, share) {
  const buckets = histograms.flat().sort((one, other) => one[0] - other[0]);
  let left = Math.ceil(sum(buckets, ([, count]) => count) * share);
  return buckets.find(([, count]) => (left -= count) <= 0)?.[0];
}

/** A report's counters by name: of the node, of each core, namespace and command. @param {StatsReport} report */
function countersOf({ stats, metrics, usage }) {
  /** @type {Map<string, number>} */
  const counters = new Map();
  /** @param {string} prefix @param {object} fields */
  const add = (prefix, fields) => {
    for (const [name, value] of Object.entries(fields)) {
      if (typeof value === "number") counters.set(prefix + name, (counters.get(prefix + name) ?? 0) + value);
    }
  };
  add("", metrics);
  for (const core of stats.cores) {
    const busy = { busy_us: core.cpu_us - core.polling_us };
    for (const prefix of ["", `core ${core.core} `]) add(prefix, { ...core, ...busy });
  }
  for (const namespace of usage.namespaces) add(`namespace ${namespace.name} `, namespace);
  for (const row of usage.commands) for (const prefix of ["command ", `${row.protocol} ${row.command} `]) add(prefix, row);
  for (const row of usage.refusals) add(`refusal ${row.reason} `, row);
  return counters;
}

/** @typedef {{ seconds: number, counters: Map<string, number>, latency: Latency[] }} Sample */

/** What one member did between two of its reports. */
export class Period {
  /** @param {Sample} first @param {Sample} last */
  constructor(first, last) {
    this.first = first;
    this.last = last;
    this.seconds = last.seconds - first.seconds;
  }

  /** @param {string} name */
  growth(name) {
    return Math.max(0, (this.last.counters.get(name) ?? 0) - (this.first.counters.get(name) ?? 0));
  }

  /** @param {string} name */
  rate(name) {
    return this.growth(name) / this.seconds;
  }

  /** @returns {Latency[]} */
  latencies() {
    return this.last.latency.map(now => {
      const then = this.first.latency.find(it => it.operation === now.operation && it.via === now.via);
      const before = new Map(then?.buckets);
      /** @type {Buckets} */
      const buckets = now.buckets.map(([bound, count]) => [bound, count - (before.get(bound) ?? 0)]);
      return { ...now, count: now.count - (then?.count ?? 0), sum_ns: now.sum_ns - (then?.sum_ns ?? 0),
        buckets: buckets.filter(([, count]) => count > 0) };
    });
  }

  /** The histograms of single-key requests. Batches and listings take as long as they are large. */
  histograms() {
    return this.latencies().filter(it => ["get", "put", "delete"].includes(it.operation)).map(it => it.buckets);
  }
}

export class Model {
  /** @type {Cluster<StatsReport> | null} */
  cluster = null;
  /** @type {Cluster<DebugReport> | null} */
  debug = null;
  /** Why `debug` is missing. */
  debugProblem = "Loading.";
  /** The newest first. @type {{ key: string, at: number, text: string }[]} */
  events = [];
  /** The last minute of each member, timed by its own uptime: a report may come late. @type {Map<string, Sample[]>} */
  #samples = new Map();
  /** When each member started, by its own clock. @type {Map<string, number>} */
  #startedMs = new Map();
  #eventCount = 0;

  get members() {
    return this.cluster?.members ?? [];
  }

  /** The reports of the members that have one. */
  get reports() {
    return this.members.flatMap(member => member.report ?? []);
  }

  /** @param {string} text */
  note(text) {
    this.events = [{ key: String(this.#eventCount++), at: Date.now(), text }, ...this.events].slice(0, EVENTS_MAX);
  }

  /** @param {Cluster<StatsReport>} cluster */
  update(cluster) {
    cluster.members.sort((one, other) => byName(one.id, other.id));
    const before = new Map(this.members.map(member => [member.id, member.state]));
    for (const { id, state, report } of cluster.members) {
      if (this.cluster && before.get(id) !== state) this.note(before.has(id) ? `${id} is ${state}.` : `${id} has joined.`);
      before.delete(id);
      if (report) this.#sample(id, report);
    }
    for (const id of before.keys()) {
      this.note(`${id} was removed.`);
      this.#samples.delete(id);
      this.#startedMs.delete(id);
    }
    this.cluster = cluster;
  }

  /** @param {string} id @param {StatsReport} report */
  #sample(id, report) {
    const { uptime_seconds: seconds, at_ms: nowMs, latency } = report.stats;
    let samples = this.#samples.get(id) ?? [];
    const last = samples.at(-1), startedMs = nowMs - 1000 * seconds;
    // A node that restarted while nobody looked may have a longer uptime than before.
    if (last && (seconds < last.seconds - 2 || startedMs - (this.#startedMs.get(id) ?? 0) > 1000 * last.seconds)) {
      this.note(`${id} has restarted.`);
      samples = [];
    } else if (last && seconds <= last.seconds) return;
    samples.push({ seconds, counters: countersOf(report), latency });
    this.#samples.set(id, samples.filter(sample => seconds - sample.seconds <= TREND_SECONDS));
    this.#startedMs.set(id, startedMs);
  }

  /** A member's last `seconds`, or as many as are known. @param {Member} member */
  period(member, seconds = RATE_SECONDS) {
    const samples = member.report && this.#samples.get(member.id);
    if (!samples || samples.length < 2) return null;
    const last = samples[samples.length - 1];
    const first = samples.findIndex(sample => last.seconds - sample.seconds <= seconds + 1);
    // After a pause, the sample before the last may be far older than the period that the page names.
    return first < samples.length - 1 ? new Period(samples[first], last) : null;
  }

  periods(seconds = RATE_SECONDS) {
    return this.members.flatMap(member => this.period(member, seconds) ?? []);
  }

  /** A counter's growth per second in the whole cluster. @param {string} name */
  rate(name) {
    const periods = this.periods();
    return periods.length ? sum(periods, period => period.rate(name)) : null;
  }
}

/** A sentence that says whose figures a sum lacks, if any. @param {Member<unknown>[]} members */
export function coverage(members) {
  const reporting = members.filter(member => member.report).length;
  return reporting < members.length ? ` From ${reporting} of ${members.length} members.` : "";
}
