// The two kinds of chart: a figure over time, and the miss ratio over memory.

import { setAttribute, vector } from "./dom.js";
import { bytes, isKnown, percent } from "./format.js";

/** A longer time without a point leaves a gap. */
const GAP_SECONDS = 15;

/** @typedef {[seconds: number, value: Figure]} Point */

export const sparkline = () => vector("svg", { viewBox: "0 0 300 40", preserveAspectRatio: "none", role: "img" },
  vector("path", { fill: "currentColor", "fill-opacity": 0.15 }),
  vector("path", { fill: "none", stroke: "currentColor", "stroke-width": 1.5, "stroke-linejoin": "round",
    "stroke-linecap": "round", "vector-effect": "non-scaling-stroke" }));

/** @param {Element} chart A `sparkline`. @param {Point[]} points @param {number} top @param {number} seconds Its width. */
export function drawSparkline(chart, points, top, seconds) {
  const end = points.at(-1)?.[0] ?? 0;
  /** @type {string[][][]} */
  const runs = [];
  let previous = -Infinity;
  for (const [time, value] of points) {
    if (!isKnown(value)) continue;
    if (time - previous > GAP_SECONDS) runs.push([]);
    previous = time;
    const place = [300 - (end - time) * 300 / seconds, 39 - 37 * Math.min(1, value / top)];
    runs[runs.length - 1].push(place.map(part => part.toFixed(1)));
  }
  const [area, line] = chart.children;
  setAttribute(area, "d", runs.map(run => `M${run[0][0]} 40L${run.join("L")}V40Z`).join(""));
  setAttribute(line, "d", runs.map(run => `M${run.join("L")}h0`).join(""));
}

/** @param {{ factor: number, memory: number, hitRatio: number }[]} points At least two, by ascending memory. */
export function missRatioCurve(points) {
  const top = Math.max(0.01, ...points.map(point => 1 - point.hitRatio));
  const places = points.map((point, at) => [45 + at * 330 / (points.length - 1), 130 - 105 * (1 - point.hitRatio) / top]);
  const times = (/** @type {number} */ factor) => factor === 1 ? "now" : factor + "\u00d7";
  const label = points.map(point => `${percent(1 - point.hitRatio)} at ${bytes(point.memory)}`).join(", ");
  const marks = points.flatMap((point, at) => {
    const [x, y] = places[at];
    return [
      vector("circle", { cx: x, cy: y, r: point.factor === 1 ? 6 : 3.5, fill: "currentColor" }),
      vector("text", { x, y: y - 12, class: "point" }, percent(1 - point.hitRatio)),
      vector("text", { x, y: 150 }, `${times(point.factor)}, ${bytes(point.memory)}`),
      vector("text", { x, y: 166 }, percent(point.hitRatio) + " hits"),
    ];
  });
  return vector("svg", { viewBox: "-10 0 440 172", role: "img", "aria-label": "Miss ratio: " + label },
    vector("path", { class: "grid", d: "M0 130H420" + places.map(([x, y]) => `M${x} ${y}V130`).join("") }),
    vector("path", { fill: "currentColor", "fill-opacity": 0.15, d: `M45 130L${places.join("L")}V130Z` }),
    vector("path", { fill: "none", stroke: "currentColor", "stroke-width": 2, d: "M" + places.join("L") }),
    ...marks);
}
