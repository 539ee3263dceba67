// The state of the cluster in one word, and the reasons for it.
//
// The node judges the cluster and its members (verdict.rs). The page puts that into words, and adds
// what it sees in the figures and their history: memory that runs short, and recent failures.

import { byName, bytes, count, duration, isKnown, list, plural } from "./format.js";
import { RATE_SECONDS, TREND_SECONDS, sum } from "./model.js";
import { largestHashTag } from "./usage.js";

/** @typedef {import("./model.js").Model} Model */
/** @typedef {(key: string, level: Level, text: string, ...runbooks: string[]) => void} Because */

const LEVELS = ["ok", "info", "warn", "bad"];
/** @type {Record<Health, [string, Level]>} */
const HEALTH = {
  healthy: ["Healthy", "ok"], rebalancing: ["Rebalancing", "info"], draining: ["Draining", "info"],
  joining: ["Joining", "info"], degraded: ["Degraded", "warn"], critical: ["Critical", "bad"],
};
const QUORUM_FAILURES = ["WriteQuorumFailures", "ReadQuorumFailures"];

/** @param {Model} model @param {Cluster<StatsReport>} cluster @returns {Verdict} */
export function judge(model, cluster) {
  /** @type {Reason[]} */
  const reasons = [];
  /** @type {Because} */
  const because = (key, level, text, ...runbooks) => {
    reasons.push({ key, level, text, runbooks });
  };
  explain(cluster, because, largestHashTag(model));
  judgeFigures(cluster, because);
  judgeTrends(model, because);
  reasons.sort((one, other) => LEVELS.indexOf(other.level) - LEVELS.indexOf(one.level));
  if (!reasons.length) {
    const size = cluster.members.length;
    because("healthy", "ok", size === 1 ? "The only member is alive."
      : `All ${size} members are alive, with ${plural(cluster.replication, "replica", "replicas")} of each key.`);
  }
  const worst = reasons[0].level;
  const [word, level] = HEALTH[worst === "bad" ? "critical" : worst === "warn" ? "degraded" : cluster.verdict.health];
  return { level, word, reasons };
}

/** Puts the node's reasons into words. @param {Cluster<StatsReport>} cluster @param {Because} because @param {string} tag */
function explain({ node, members, verdict, majority_lost, partitions_without_quorum: withoutQuorum }, because, tag) {
  /** @param {NodeReason} reason */
  const kindOf = ({ cause, health, id, condition }) => health === "draining" ? health
    : condition === "silent" ? members.find(member => member.id === id)?.reporting : condition ?? cause;
  /** @param {string} kind @param {string} text @param {string[]} runbooks */
  const say = (kind, text, ...runbooks) => {
    const found = verdict.reasons.filter(reason => kindOf(reason) === kind);
    const ids = found.flatMap(reason => reason.id ?? []).sort(byName);
    if (found.length) because(kind + ids, HEALTH[found[0].health][1], ids.length ? are(ids, text) : text, ...runbooks);
  };
  say("joining", `${node} has not joined a cluster yet.`);
  say("majority_lost", "The cluster has lost its majority.", "Lost majority", "Split brain");
  if (!majority_lost) say("fenced", `${node} cannot reach a majority, and refuses quorum requests.`, "Split brain");
  say("no_quorum", plural(withoutQuorum, "partition has", "partitions have") + " too few live owners for a quorum.",
    "Replica loss");
  say("rebalancing", "Partitions are moving to new owners.");
  say("dead", "dead", "Replica loss");
  say("suspect", "missing heartbeats, and may soon be declared dead");
  say("late", "slow to answer", "Slow requests");
  say("silent", "not answering");
  say("incompatible peer", "not ready, because of an incompatible peer");
  say("draining", "draining");
  say("bootstrapping", "bootstrapping, and not ready yet");
  say("crowded_core", `evicting, because ${tag} fills a core`, "A hash tag fills a core");
  say("members_missing", "Members are gone, and those left cannot outlive another failure.", "Replica loss");
  for (const { cause, id, setting, count: asking, asked, usable, even, percent } of verdict.reasons) {
    const text = {
      replication_pending: `HYPERCACHE_REPLICATION=${asked} is set on ${asking} of ${members.length} members, ` +
        "and takes effect once all have it.",
      setting_differs: `${setting} differs between members.`,
      scripts_queue: `${asking} scripts have waited for other requests of their connections. Set HYPERCACHE_SCRIPT_ORDER=key.`,
      uneven_zones: `Zones are uneven, so ${members.length} members hold what ${usable} would. Run ${even}, as many in each zone.`,
      fixed_partners_in_zones: "With HYPERCACHE_PARTNERS=spread, a change of members would move less data between zones.",
      loss_would_evict: `The loss of a member would evict keys: ${id} would need about ${percent}% of its memory.`,
      evicted_for_copies: `Items evicted to make room for copies from other members: ${count(asking)}.`,
    }[cause];
    if (text) because(cause + (setting ?? asked), "info", text);
  }
}

/** @param {string[]} ids @param {string} text */
const are = (ids, text) => `${list(ids)} ${ids.length > 1 ? "are" : "is"} ${text}.`;

/** @param {Cluster<StatsReport>} cluster @param {Because} because */
function judgeFigures({ members, replication, joining }, because) {
  if (members.length < replication && !joining) {
    because("few", "info", `Each key has ${plural(members.length, "replica", "replicas")} instead of ${replication}, ` +
      `because the cluster has only ${plural(members.length, "member", "members")}.`);
  }
  const earlier = members.filter(member => member.reporting === "unsupported").map(member => member.id);
  if (earlier.length) {
    because("earlier" + earlier, "info", are(earlier, "on an earlier release, whose figures are only on its own dashboard"));
  }
  for (const { id, report } of members) {
    if (!report) continue;
    const { memory } = report.stats, { partitionsToGo, secondsLeft } = report.rebalance;
    if (partitionsToGo) {
      because("copying " + id, "warn", `${id} has ${plural(partitionsToGo, "partition", "partitions")} left to copy` +
        (isKnown(secondsLeft) ? `, about ${duration(secondsLeft)}.` : "."));
    }
    if (memory.buffered_bytes > 0.9 * memory.buffer_limit_bytes) {
      because("buffers " + id, "warn", `Requests in flight on ${id} take ${bytes(memory.buffered_bytes)} of ` +
        `${bytes(memory.buffer_limit_bytes)}. It refuses requests above that.`);
    }
    if (memory.process_limit_bytes && memory.resident_bytes > 0.95 * memory.process_limit_bytes) {
      because("resident " + id, "warn", `The process of ${id} uses ${bytes(memory.resident_bytes)} of its ` +
        `${bytes(memory.process_limit_bytes)}.`, "Memory");
    }
  }
}

/** @param {Model} model @param {Because} because */
function judgeTrends(model, because) {
  /** @param {string[]} names */
  const growth = (names, seconds = TREND_SECONDS) =>
    sum(model.periods(seconds), period => sum(names, name => period.growth(name)));
  /** @param {string[]} names @param {Level} level @param {string} what @param {string[]} runbooks */
  const grew = (names, level, what, ...runbooks) => {
    if (growth(names)) because(what, level, `${what} in the last minute: ${count(growth(names))}.`, ...runbooks);
  };
  const mostFail = 2 * growth(QUORUM_FAILURES, RATE_SECONDS) > growth(["requests"], RATE_SECONDS);
  grew(QUORUM_FAILURES, mostFail ? "bad" : "warn", "Requests that failed without a quorum");
  grew(["HintedDropped", "HintedGlobalDropped"], "warn", "Hints dropped from a full queue", "Hint queue overflow");
  grew(["BootstrapTimeouts"], "warn", "Partitions put to use before they were fully copied");
  grew(["ClockSkewRefused"], "warn", "Messages refused because clocks differ", "Clocks apart");
  const kept = sum(model.reports, report => report.metrics.HintsKept);
  if (kept && growth(["HintedQueued"]) > growth(["HintedReplayed", "HintedExpired", "HintedDiscarded"])) {
    because("hints", "warn", `${plural(kept, "hint is", "hints are")} queued for members that cannot be reached. ` +
      "A hint is a copy of a write that a member has missed. No client waits for it.");
  }
  if (model.members.every(member => member.state === "alive") && growth(["PeerFailures"], RATE_SECONDS)) {
    because("peers", "warn", "Requests between members have failed in the last few seconds.");
  }
}
