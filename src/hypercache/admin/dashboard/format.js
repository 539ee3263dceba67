// Figures and bytes as text.

export const UNKNOWN = "\u2013";
const SPACE = "\u202f";

/** @param {Figure} value @returns {value is number} */
export const isKnown = value => Number.isFinite(value);

/** @param {(value: number) => string} format @returns {(value: Figure) => string} */
const ifKnown = format => value => isKnown(value) ? format(value) : UNKNOWN;

const threeDigits = new Intl.NumberFormat("en", { notation: "compact", maximumSignificantDigits: 3 });

/** @param {string[]} units @param {number} step */
const scaled = (units, step) => ifKnown(value => {
  let unit = 0;
  for (; value >= step && unit < units.length - 1; unit += 1) value /= step;
  return (value < 100 ? threeDigits.format(value) : Math.round(value)) + SPACE + units[unit];
});

export const bytes = scaled(["B", "KiB", "MiB", "GiB", "TiB"], 1024);
export const nanoseconds = scaled(["ns", "\u00b5s", "ms", "s"], 1000);
export const count = ifKnown(value => value < 1e5 ? Math.round(value).toLocaleString("en") : threeDigits.format(value));
export const rate = ifKnown(value => value < 10 ? String(Number(value.toFixed(1))) : count(value));
export const perSecond = ifKnown(value => rate(value) + SPACE + "/s");
export const percent = ifKnown(value => (value * 100).toFixed(value > 0 && value < 0.9995 ? 1 : 0) + SPACE + "%");

/** @type {[number, string][]} */
const TIME_UNITS = [[86400, "days"], [3600, "h"], [60, "min"], [1, "s"]];

/** In two units, because one alone would make "2 h" of almost three. */
export const duration = ifKnown(seconds => {
  const at = TIME_UNITS.findIndex(([size]) => seconds >= 2 * size);
  if (at < 0) return Math.floor(Math.max(0, seconds)) + SPACE + "s";
  const [[size, unit], next] = TIME_UNITS.slice(at);
  const rest = next ? Math.floor(seconds % size / next[0]) : 0;
  return Math.floor(seconds / size) + SPACE + unit + (rest ? ` ${rest}${SPACE}${next[1]}` : "");
});

/** @param {number} unixMs */
export const clock = unixMs => new Date(unixMs).toLocaleTimeString("en-GB");

/** @param {number} number @param {string} one @param {string} many */
export const plural = (number, one, many) => count(number) + " " + (number === 1 ? one : many);

const listFormat = new Intl.ListFormat("en-GB");

/** @param {string[]} names */
export const list = names =>
  listFormat.format(names.length > 6 ? [...names.slice(0, 5), names.length - 5 + " more"] : names);

/** Cuts a long name in the middle, because names mostly differ at the end. @param {string} name */
export function shortened(name) {
  const letters = [...name];
  return letters.length > 64 ? [...letters.slice(0, 32), "\u2026", ...letters.slice(-31)].join("") : name;
}

export const byName = new Intl.Collator("en", { numeric: true }).compare;

/** @param {string} base64 */
export const decodeBase64 = base64 => Uint8Array.from(atob(base64), letter => letter.charCodeAt(0));

/** Characters that are invisible or reorder text, and so would let one key pass for another. */
const HIDDEN = /[\p{C}\p{Zl}\p{Zp}]/u;
/** A value may have lines, and emoji that are joined. */
const SHOWN_IN_VALUES = "\t\r\n\u200d";

const hex = (/** @type {number} */ byte) => "\\x" + byte.toString(16).padStart(2, "0");

/**
 * Bytes as text. The bytes of a hidden character are written as \xNN, and then so is each backslash. If they are not
 * UTF-8, all but printable ASCII is.
 * @param {Uint8Array} data
 * @param {{ isValue?: boolean, isCut?: boolean }} options A value may be cut inside a character.
 */
export function readable(data, { isValue = false, isCut = false } = {}) {
  let text;
  try {
    text = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(data, { stream: isCut });
  } catch {
    const escape = (/** @type {number} */ byte) => byte >= 32 && byte < 127 && byte !== 92 ? String.fromCharCode(byte) : hex(byte);
    return { text: Array.from(data, escape).join(""), isEscaped: true };
  }
  const isHidden = (/** @type {string} */ letter) => HIDDEN.test(letter) && !(isValue && SHOWN_IN_VALUES.includes(letter));
  if (![...text].some(isHidden)) return { text, isEscaped: false };
  const escape = (/** @type {string} */ letter) =>
    isHidden(letter) || letter === "\\" ? Array.from(new TextEncoder().encode(letter), hex).join("") : letter;
  return { text: Array.from(text, escape).join(""), isEscaped: true };
}

/** Text that a client has chosen. @param {string} text */
export const untrusted = text => readable(new TextEncoder().encode(text)).text;
