// A table that is updated in place.

import { $, element, icon, setAttribute, setChildren, setIcon, setText } from "./dom.js";
import { shortened } from "./format.js";

/** Such a name, as an IPv4 address, stays on one line. */
const SHORT_NAME_MAX = 16;

/** @template {{ key: string }} R */
export class Table {
  /** @type {WeakMap<Element, R>} */
  #rows = new WeakMap();
  #showsAll = false;
  #redraw = () => {};

  /**
   * @param {string} id The element that gets the table.
   * @param {string} label
   * @param {Column<R>[]} columns The first names the row.
   * @param {number} rowsShown More rows appear at the press of a button.
   */
  constructor(id, label, columns, rowsShown = Infinity) {
    this.columns = columns;
    this.rowsShown = rowsShown;
    this.caption = element("span");
    this.body = element("tbody");
    this.empty = element("p", { class: "note" });
    this.more = element("button", { type: "button", class: "link note", hidden: "" });
    this.more.addEventListener("click", () => {
      this.#showsAll = !this.#showsAll;
      this.#redraw();
    });
    const heads = columns.map(({ head, style }) =>
      element("th", { scope: "col", class: style === "number" ? style : "" }, head));
    const table = element("table", {}, element("caption", {}, this.caption),
      element("thead", {}, element("tr", {}, ...heads)), this.body);
    this.frame = element("div", { class: "scroll" }, table);
    $(id).append(this.frame, this.empty, this.more);
    const observer = new ResizeObserver(() => this.#offerScrolling(label + ", scrollable"));
    observer.observe(this.frame);
    observer.observe(table);
  }

  /** Lets the keyboard scroll a table that is too wide. @param {string} label */
  #offerScrolling(label) {
    const isWide = this.frame.scrollWidth > this.frame.clientWidth + 1;
    for (const [name, value] of Object.entries({ tabindex: "0", role: "region", "aria-label": label })) {
      if (isWide) setAttribute(this.frame, name, value);
      else this.frame.removeAttribute(name);
    }
  }

  /** @param {R[]} rows @param {string} caption @param {string} ifEmpty Shown in place of a table without rows. */
  draw(rows, caption, ifEmpty = "") {
    this.#redraw = () => this.draw(rows, caption, ifEmpty);
    setText(this.caption, caption);
    setText(this.empty, rows.length ? "" : ifEmpty);
    this.frame.hidden = rows.length === 0;
    this.more.hidden = rows.length <= this.rowsShown;
    setText(this.more, this.#showsAll ? "Show fewer" : `Show all ${rows.length}`);
    const shown = this.#showsAll ? rows : rows.slice(0, this.rowsShown);
    const make = () => element("tr", {}, ...this.columns.map((column, at) => this.#makeCell(column, at === 0)));
    setChildren(this.body, shown, row => row.key, make, (line, row) => {
      this.#rows.set(line, row);
      this.columns.forEach((column, at) => updateCell(line.children[at], column, row));
    });
  }

  /** @param {Column<R>} column @param {boolean} namesRow */
  #makeCell({ style = "", click, icon: hasIcon, bar }, namesRow) {
    const cell = namesRow ? element("th", { scope: "row", class: style }) : element("td", { class: style });
    const text = click ? element("button", { type: "button", class: "link", "data-text": "" })
      : element("span", { "data-text": "" });
    if (click) text.addEventListener("click", () => click(/** @type {R} */ (this.#rows.get(cell.parentElement ?? cell))));
    cell.append(hasIcon ? element("span", { class: "state" }, icon(), text) : text);
    if (bar) cell.append(element("span", { class: "bar", "aria-hidden": "true" }, element("i")));
    return cell;
  }
}

/** @template R @param {Element} cell @param {Column<R>} column @param {R} row */
function updateCell(cell, column, row) {
  const [text, svg, bar] = ["[data-text]", "svg", "i"].map(part => /** @type {HTMLElement} */ (cell.querySelector(part)));
  const isName = column.style?.includes("name");
  setText(text, isName ? shortened(column.text(row)) : column.text(row));
  if (isName) setAttribute(cell, "title", column.text(row));
  if (isName) cell.classList.toggle("long", column.text(row).length > SHORT_NAME_MAX);
  if (column.level) setAttribute(text, "class", column.level(row));
  if (column.icon) setIcon(svg, column.icon(row));
  if (column.bar) bar.style.width = (100 * Math.min(1, column.bar(row) || 0)).toFixed(1) + "%";
}

/**
 * A column of figures.
 * @template R
 * @param {string} head @param {(value: Figure) => string} format @param {(row: R) => Figure} value
 * @param {Partial<Column<R>>} more
 * @returns {Column<R>}
 */
export const figures = (head, format, value, more = {}) =>
  ({ head, style: "number", text: row => format(value(row)), ...more });
