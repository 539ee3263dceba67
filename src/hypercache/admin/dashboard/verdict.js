// The state of the cluster in one word, and the reasons for it.
//
// The node judges the cluster and its members (verdict.rs) and words the reasons (wording.rs), for
// `hypercache status` too. The page adds runbooks, and notes that do not change the verdict.

import { byName, duration, isKnown, list, plural } from "./format.js";
import { largestHashTag } from "./usage.js";

/** @typedef {import("./model.js").Model} Model */
/** @typedef {(key: string, level: Level, text: string, ...runbooks: string[]) => void} Because */

const LEVELS = ["ok", "info", "warn", "bad"];
/** @type {Record<Health, [string, Level]>} */
const HEALTH = {
  healthy: ["Healthy", "ok"], rebalancing: ["Rebalancing", "info"], draining: ["Draining", "info"],
  joining: ["Joining", "info"], degraded: ["Degraded", "warn"], critical: ["Critical", "bad"],
};

/** @type {Record<string, string[]>} */
const RUNBOOKS = {
  majority_lost: ["Lost majority", "Split brain"], fenced: ["Split brain"], no_quorum: ["Replica loss"],
  member_lost: ["Replica loss"], members_missing: ["Replica loss"],
  credential_refused: ["Nobody gets in"], awaited: ["A node is awaited"],
  misplaced: ["A node is in the wrong zone"], memory_full: ["Memory"], hints_dropped: ["Hint queue overflow"],
  critical_zone: ["A node is in the wrong zone"], broken_links: ["A broken link"], founders_missing: ["Bootstrap stuck"],
  versions_refused: ["Clocks apart"], collection_writes_refused: ["Refused requests"], requests_refused: ["Refused requests"],
  small_member: ["Memory"], cpu_limit_changed: ["Slow requests"],
};

/** @param {Model} model @param {Cluster<StatsReport>} cluster @returns {Verdict} */
export function judge(model, cluster) {
  /** @type {Reason[]} */
  const reasons = [];
  /** @type {Because} */
  const because = (key, level, text, ...runbooks) => {
    reasons.push({ key, level, text, runbooks });
  };
  explain(cluster, because, largestHashTag(model));
  addNotes(cluster, because);
  reasons.sort((one, other) => LEVELS.indexOf(other.level) - LEVELS.indexOf(one.level));
  if (!reasons.length) {
    const size = cluster.members.length;
    because("healthy", "ok", size === 1 ? "The only member is alive."
      : `All ${size} members are alive, with ${plural(cluster.replication, "replica", "replicas")} of each key.`);
  }
  const [word, level] = HEALTH[cluster.verdict.health];
  return { level, word, reasons };
}

/** Shows the node's reasons, and members in the same state together. @param {Cluster<StatsReport>} cluster @param {Because} because @param {string} tag */
function explain({ members, verdict, majority_lost }, because, tag) {
  /** @param {NodeReason} reason */
  const kindOf = ({ cause, id, condition }) =>
    condition === "silent" ? members.find(member => member.id === id)?.reporting : condition ?? cause;
  /** @param {string} kind @param {string} text @param {string[]} runbooks */
  const say = (kind, text, ...runbooks) => {
    const found = verdict.reasons.filter(reason => kindOf(reason) === kind);
    const ids = found.flatMap(reason => reason.id ?? []).sort(byName);
    if (found.length) because(kind + ids, HEALTH[found[0].health][1], are(ids, text) + advice(kind, ids), ...runbooks);
  };
  say("dead", "dead", "Replica loss");
  say("stopped", "stopped", "Replica loss");
  say("suspect", "missing heartbeats, and may soon be declared dead");
  say("late", "slow to answer", "Slow requests");
  say("silent", "not answering");
  say("incompatible peer", "not ready, because of an incompatible peer");
  say("draining", "draining");
  say("bootstrapping", "bootstrapping, and not ready yet");
  say("crowded_core", `evicting, because ${tag} fills a core`, "A hash tag fills a core");
  for (const { cause, health, text, id, setting, asked, reason } of verdict.reasons) {
    if (cause === "member" || cause === "crowded_core" || cause === "fenced" && majority_lost) continue;
    const secondsLeft = members.find(member => member.id === id)?.report?.rebalance.secondsLeft;
    const end = cause === "copying" && isKnown(secondsLeft) ? `, about ${duration(secondsLeft)}.` : ".";
    const level = health === "healthy" ? "info" : HEALTH[health][1];
    because(cause + (reason ?? setting ?? asked ?? id ?? ""), level, capitalised(text ?? cause, [id, ...members.map(member => member.id)]) + end, ...RUNBOOKS[cause] ?? []);
  }
}

/** A member's ID keeps its case. @param {string} text @param {(string | undefined)[]} ids */
const capitalised = (text, ids) => ids.some(id => text.startsWith(`${id} `)) ? text : text[0].toUpperCase() + text.slice(1);

/** @param {string[]} ids @param {string} text */
const are = (ids, text) => `${list(ids)} ${ids.length > 1 ? "are" : "is"} ${text}.`;

/** @param {string} kind @param {string[]} ids */
function advice(kind, ids) {
  const start = ` Start ${ids.length > 1 ? "them" : "it"} again`;
  return kind === "dead" ? `${start} with the same ID${ids.length > 1 ? "s" : ""}.`
    : kind === "stopped" ? `${start}, unless the cluster is to shrink.` : "";
}

/** @param {Cluster<StatsReport>} cluster @param {Because} because */
function addNotes({ members, replication, joining }, because) {
  if (members.length < replication && !joining) {
    because("few", "info", `Each key has ${plural(members.length, "replica", "replicas")} instead of ${replication}, ` +
      `because the cluster has only ${plural(members.length, "member", "members")}.`);
  }
}
