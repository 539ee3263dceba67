// Polls the node, and draws the page. The node collects the reports of all members, so one address is enough.
//
//   api ─► model ─► verdict, overview, usage, internals        inspector ─► api
//
// The phases:
//   starting  there is no response yet
//   live      the node answers
//   lost      it does not: the page keeps the old figures, says so, and tries again
//   locked    it wants a token, or another one: all figures are dropped
//   paused    by the button, or because the tab is hidden: nothing is asked, and there is no verdict

import { Failure, get, token } from "./api.js";
import { $, input, setAttribute, setText } from "./dom.js";
import { duration, plural } from "./format.js";
import { clearInspector } from "./inspector.js";
import { drawInternals, loadInternals } from "./internals.js";
import { Model } from "./model.js";
import { drawOverview, drawVerdict, recordHistory, recordTotals } from "./overview.js";
import { recordProfile } from "./profile.js";
import { drawUsage } from "./usage.js";
import { judge } from "./verdict.js";

const STATS_MS = 2000;
/** Rates need two reports, so the second comes early. */
const SECOND_STATS_MS = 700;
const DEBUG_MS = 5000;
const RETRY_MS_MAX = 8000;
/** No verdict rests on older data, as when a response is overdue or the computer has slept. */
const FRESH_MS_MAX = 7000;

const PHASES = { starting: "Connecting", live: "Live", lost: "No answer", locked: "Not signed in", paused: "Paused" };

/** @type {keyof typeof PHASES} */
let phase = "starting";
/** Grows with each start and stop. Whatever began under an earlier number ends without effect. */
let run = 0;
let model = new Model();
let updatedAt = 0;
/** Why the last request for the reports failed. */
let problem = new Failure(0, "");
let isPausedByHand = false;
let announced = { word: "", keys: new Set() };

const sleep = (/** @type {number} */ ms) => new Promise(wake => setTimeout(wake, ms));
// Unlike the steady clock, this one runs while the computer sleeps.
const age = () => duration((Date.now() - updatedAt) / 1000);
const isFresh = () => phase === "live" && Date.now() - updatedAt <= FRESH_MS_MAX;
const phaseName = () => phase === "live" && !isFresh() ? "Waiting" : PHASES[phase];

/** @returns {Verdict} */
function verdict() {
  if (phase === "locked") return { level: "off", word: "Sign in to see the cluster", reasons: [] };
  if (model.cluster && isFresh()) return judge(model, model.cluster);
  const old = model.cluster ? `The figures below are from ${age()} ago.` : "";
  if (phase !== "lost") return { level: "off", word: phaseName(), reasons: old ? [{ key: "old", level: "off", text: old }] : [] };
  const word = "No answer from " + (model.cluster?.node ?? location.host);
  return { level: "bad", word, reasons: [{ key: "lost", level: "bad", text: `Trying again (${problem.message}). ${old}`.trim() }] };
}

/** Tells screen readers and the list of events about a new state or a new reason. @param {Verdict} verdict */
function announce({ word, reasons }) {
  const fresh = reasons.filter(reason => !announced.keys.has(reason.key) && reason.level !== "ok");
  if (word !== announced.word || fresh.length) {
    const text = [word + ".", ...fresh.map(reason => reason.text)].join(" ");
    setText($("said"), text);
    model.note(text);
  }
  announced = { word, keys: new Set(reasons.map(reason => reason.key)) };
}

function drawHead() {
  const { cluster } = model, isStale = Boolean(cluster) && !isFresh(), now = verdict();
  setText($("about"), cluster ? `${plural(cluster.members.length, "member", "members")}, seen from ${cluster.node}` : "");
  setText($("fresh"), phaseName() + (isStale ? `, data from ${age()} ago` : ""));
  $("fresh").toggleAttribute("data-live", isFresh());
  document.body.classList.toggle("stale", isStale);
  drawVerdict(now);
  if (isFresh() || phase === "lost") announce(now);
}

function draw() {
  drawHead();
  const isLocked = phase === "locked";
  $("signin").hidden = !isLocked;
  $("pause").hidden = isLocked;
  $("forget").hidden = !token.get();
  // An identity that may read only some keys cannot see the cluster, but can inspect those.
  $("inspector").hidden = !model.cluster && !(isLocked && problem.status === 403);
  for (const node of document.querySelectorAll(".data")) node.toggleAttribute("hidden", !model.cluster);
  drawOverview(model);
  drawUsage(model);
  drawInternals(model);
}

/** @param {number} mine */
async function pollStats(mine) {
  for (let failures = 0; mine === run;) {
    /** @type {Cluster<StatsReport> | Failure} */
    const cluster = await get("cluster/stats");
    if (mine !== run) return;
    const isFirst = !isFresh();
    if (cluster instanceof Failure) {
      problem = cluster;
      if (problem.status === 401 || problem.status === 403) return lock();
      failures += 1;
      phase = "lost";
    } else {
      failures = 0;
      phase = "live";
      updatedAt = Date.now();
      model.update(cluster);
      recordTotals(model);
      if (isFirst) loadHistory(mine);
    }
    draw();
    await sleep(failures ? Math.min(RETRY_MS_MAX, 500 * 2 ** failures) : isFirst ? SECOND_STATS_MS : STATS_MS);
  }
}

/** Without it, the charts only begin later. @param {number} mine */
async function loadHistory(mine) {
  /** @type {ClusterHistory | Failure} */
  const history = await get("cluster/history");
  if (mine !== run || history instanceof Failure) return;
  recordHistory(model, history);
  draw();
}

/** Asks only if the caller has the scope, because the node counts every refusal. @param {number} mine */
async function pollDebug(mine) {
  while (mine === run) {
    if (phase !== "live") {
      await sleep(100);
      continue;
    }
    /** @type {Cluster<DebugReport> | Failure | null} */
    const debug = model.cluster?.scopes.includes("admin") ? await get("cluster/debug") : null;
    await loadInternals();
    if (mine !== run) return;
    model.debug = debug instanceof Failure ? null : debug;
    model.debugProblem = debug instanceof Failure ? `Not available: ${debug.message}.` : "This needs the admin scope.";
    draw();
    await sleep(DEBUG_MS);
  }
}

function start() {
  run += 1;
  phase = "starting";
  pollStats(run);
  pollDebug(run);
  draw();
}

function forgetEverything() {
  model = new Model();
  announced = { word: "", keys: new Set() };
  setText($("said"), "");
  clearInspector();
}

/** @param {string} text */
function complain(text) {
  setText($("wrong"), text);
  setAttribute($("token"), "aria-invalid", String(Boolean(text)));
}

function lock() {
  run += 1;
  phase = "locked";
  forgetEverything();
  complain(problem.status === 403 ? "This identity lacks the read scope for all keys, so it cannot see the cluster."
    : token.get() ? "This token is wrong or has expired." : "");
  if (problem.status === 401) token.forget();
  draw();
  $("token").focus();
}

function pauseOrResume() {
  setAttribute($("pause"), "aria-pressed", String(isPausedByHand));
  if (isPausedByHand || document.hidden) {
    if (phase === "locked") return;
    run += 1;
    phase = "paused";
    draw();
  } else if (phase === "paused") start();
}

$("signin-form").addEventListener("submit", event => {
  event.preventDefault();
  const typed = input("token").value.trim();
  if (!/^[!-~]+$/.test(typed)) return complain("A token has only ASCII characters, and no spaces.");
  input("token").value = "";
  complain("");
  token.set(typed);
  forgetEverything();
  start();
  $("main").focus();
});
$("forget").addEventListener("click", () => {
  token.forget();
  isPausedByHand = false;
  forgetEverything();
  start();
  pauseOrResume();
});
$("profile").addEventListener("click", recordProfile);
$("pause").addEventListener("click", () => {
  isPausedByHand = !isPausedByHand;
  pauseOrResume();
});
document.addEventListener("visibilitychange", pauseOrResume);
$("member").addEventListener("change", draw);
for (const id of ["internals", "configuration"]) $(id).addEventListener("toggle", () => loadInternals().then(draw));

setInterval(drawHead, 1000);
start();
pauseOrResume();
