// The state of the cluster in one word, and the reasons for it.
//
// Critical means that requests are failing now. A cluster that serves with fewer replicas than it
// should is degraded, and so is one that has only just had failures.

import { bytes, count, duration, isKnown, list, plural } from "./format.js";
import { RATE_SECONDS, TREND_SECONDS, sum } from "./model.js";

/** @typedef {import("./model.js").Model} Model */
/** @typedef {(key: string, level: Level, text: string, ...runbooks: string[]) => void} Because */

const LEVELS = ["ok", "info", "warn", "bad"];
const QUORUM_FAILURES = ["WriteQuorumFailures", "ReadQuorumFailures"];

/** @param {Model} model @param {Cluster<StatsReport>} cluster @returns {Verdict} */
export function judge(model, cluster) {
  /** @type {Reason[]} */
  const reasons = [];
  /** @type {Because} */
  const because = (key, level, text, ...runbooks) => {
    reasons.push({ key, level, text, runbooks });
  };
  judgeCluster(cluster, because);
  judgeMembers(cluster.members, because);
  judgeTrends(model, because);
  reasons.sort((one, other) => LEVELS.indexOf(other.level) - LEVELS.indexOf(one.level));
  if (!reasons.length) {
    const size = cluster.members.length;
    because("healthy", "ok", size === 1 ? "The only member is alive."
      : `All ${size} members are alive, with ${plural(cluster.replication, "replica", "replicas")} of each key.`);
  }
  const { level } = reasons[0];
  const word = level === "bad" ? "Critical" : level === "warn" ? "Degraded" : cluster.joining ? "Joining"
    : cluster.members.some(member => member.draining) ? "Draining" : cluster.rebalancing ? "Rebalancing" : "Healthy";
  return { level: word === "Healthy" ? "ok" : level, word, reasons };
}

/** @param {Cluster<StatsReport>} cluster @param {Because} because */
function judgeCluster(cluster, because) {
  const { node, replication, members, partitions_without_quorum: withoutQuorum } = cluster;
  if (cluster.joining) return because("joining", "info", `${node} has not joined a cluster yet.`);
  if (cluster.majority_lost) {
    because("majority", "bad", "The cluster has lost its majority.", "Lost majority", "Split brain");
  } else if (cluster.fenced) {
    because("fenced", "bad", `${node} cannot reach a majority, and refuses quorum requests.`, "Split brain");
  }
  if (withoutQuorum) {
    because("no quorum", "bad", plural(withoutQuorum, "partition has", "partitions have") +
      " too few live owners for a quorum.", "Replica loss");
  }
  if (cluster.rebalancing) because("rebalancing", "info", "Partitions are moving to new owners.");
  if (members.length < replication) {
    because("few", "info", `Each key has ${plural(members.length, "replica", "replicas")} instead of ${replication}, ` +
      `because the cluster has only ${plural(members.length, "member", "members")}.`);
  }
}

/** @param {Member[]} members @param {Because} because */
function judgeMembers(members, because) {
  /** @param {(member: Member) => unknown} test @param {Level} level @param {string} text @param {string[]} runbooks */
  const each = (test, level, text, ...runbooks) => {
    const ids = members.filter(test).map(member => member.id);
    if (ids.length) because(text + ids, level, `${list(ids)} ${ids.length > 1 ? "are" : "is"} ${text}.`, ...runbooks);
  };
  /** @param {Member} member @param {string} reporting */
  const is = (member, reporting) => member.state === "alive" && member.reporting === reporting;
  each(it => it.state === "dead" && !it.draining, "warn", "dead", "Replica loss");
  each(it => it.state === "suspect", "warn", "missing heartbeats, and may soon be declared dead");
  each(it => is(it, "late"), "warn", "slow to answer", "Slow requests");
  each(it => is(it, "silent"), "warn", "not answering");
  each(it => it.reporting === "unsupported", "info", "on an earlier release, whose figures are only on its own dashboard");
  each(it => it.draining, "info", "draining");
  each(it => it.report?.stats.bootstrapping, "info", "bootstrapping, and not ready yet");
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
