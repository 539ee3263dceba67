// Builds and updates elements. Data only ever becomes text, never markup. An update changes only what
// differs, so that it disturbs neither a selection nor a screen reader.

/** @param {string} id */
export const $ = id => /** @type {HTMLElement} */ (document.getElementById(id));

/** @param {string} id */
export const input = id => /** @type {HTMLInputElement} */ ($(id));

/**
 * @template {Element} E
 * @param {E} node @param {Record<string, string | number>} attributes @param {(Node | string)[]} children
 */
function fill(node, attributes, children) {
  for (const [name, value] of Object.entries(attributes)) node.setAttribute(name, String(value));
  node.append(...children);
  return node;
}

/** @param {string} name @param {Record<string, string | number>} attributes @param {(Node | string)[]} children */
export const element = (name, attributes = {}, ...children) => fill(document.createElement(name), attributes, children);

/** @param {string} name @param {Record<string, string | number>} attributes @param {(Node | string)[]} children */
export const vector = (name, attributes = {}, ...children) =>
  fill(document.createElementNS("http://www.w3.org/2000/svg", name), attributes, children);

/** @param {Element} node @param {string} wanted */
export function setText(node, wanted) {
  if (node.textContent !== wanted) node.textContent = wanted;
}

/** @param {Element} node @param {string} name @param {string} wanted */
export function setAttribute(node, name, wanted) {
  if (node.getAttribute(name) !== wanted) node.setAttribute(name, wanted);
}

/** @type {WeakMap<Element, Map<string, Element>>} */
const childrenByKey = new WeakMap();

/**
 * Gives `parent` a child for each item. An item keeps its child from call to call.
 * @template T
 * @param {Element} parent @param {T[]} items @param {(item: T) => string} keyOf
 * @param {(item: T) => Element} make @param {(node: Element, item: T) => void} [update]
 */
export function setChildren(parent, items, keyOf, make, update) {
  const kept = childrenByKey.get(parent) ?? new Map();
  childrenByKey.set(parent, kept);
  const wanted = new Set(items.map(keyOf));
  for (const [key, node] of kept) {
    if (!wanted.has(key) && kept.delete(key)) node.remove();
  }
  const focused = document.activeElement;
  let place = parent.firstChild;
  for (const item of items) {
    const node = kept.get(keyOf(item)) ?? make(item);
    kept.set(keyOf(item), node);
    if (node === place) place = node.nextSibling;
    else parent.insertBefore(node, place);
    update?.(node, item);
  }
  // Moving a row takes the focus from its button.
  if (focused instanceof HTMLElement && focused !== document.activeElement) focused.focus({ preventScroll: true });
}

/** Fills a description list. @param {string} id @param {Fact[]} facts */
export function setFacts(id, facts) {
  const make = (/** @type {Fact} */ [term]) => element("div", {}, element("dt", {}, term), element("dd"));
  setChildren($(id), facts, ([term]) => term, make, (line, [, value, level]) => {
    setText(line.children[1], value);
    setAttribute(line.children[1], "class", level ?? "");
  });
}

/** Each level has its own shape, because colour alone does not reach everybody. */
export const SHAPES = {
  ok: "M8 0a8 8 0 1 0 0 16A8 8 0 0 0 8 0zM6.8 11.6 3.4 8.2l1.3-1.3 2.1 2.1 4.5-4.5 1.3 1.3z",
  info: "M8 0a8 8 0 1 0 0 16A8 8 0 0 0 8 0zm-1 3h2v2H7zm0 3.5h2V13H7z",
  warn: "M8 .8 16 15H0zM7.1 6v4.6h1.8V6zm0 5.6v1.8h1.8v-1.8z",
  bad: "M4.7 0h6.6L16 4.7v6.6L11.3 16H4.7L0 11.3V4.7zM5.3 4 4 5.3 6.7 8 4 10.7 5.3 12 8 9.3l2.7 2.7 " +
    "1.3-1.3L9.3 8 12 5.3 10.7 4 8 6.7z",
  off: "M8 0a8 8 0 1 0 0 16A8 8 0 0 0 8 0zm0 2a6 6 0 1 1 0 12A6 6 0 0 1 8 2zM4.5 7h7v2h-7z",
};

export const icon = () => vector("svg", { viewBox: "0 0 16 16", "aria-hidden": "true" },
  vector("path", { fill: "currentColor", "fill-rule": "evenodd" }));

/** @param {Element} node An `icon`. @param {Level} level */
export function setIcon(node, level) {
  setAttribute(node, "class", level);
  setAttribute(node.children[0], "d", SHAPES[level]);
}
