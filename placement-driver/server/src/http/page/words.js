// Formatting of numbers, and DOM helpers.

const UNITS = ["", "k", "M", "G", "T"];
const SIZES = ["B", "KiB", "MiB", "GiB", "TiB", "PiB"];

function scaled(value, base, units) {
  let at = 0;
  while (value >= base && at < units.length - 1) {
    value /= base;
    at += 1;
  }
  const digits = at === 0 || value >= 100 ? 0 : 1;
  return [value.toFixed(digits), units[at]];
}

/** 31000: 31.0 k */
export function count(value) {
  return value == null ? "–" : scaled(value, 1000, UNITS).join(" ").trim();
}

/** 1536: 1.5 KiB */
export function size(value) {
  return value == null ? "–" : scaled(value, 1024, SIZES).join(" ");
}

/** 0.04: 4 % */
export function percent(value) {
  return value == null ? "–" : `${(100 * value).toFixed(0)} %`;
}

/** 90: 1 min 30 s */
export function duration(seconds) {
  if (seconds == null) return "–";
  if (seconds < 60) return `${Math.round(seconds)} s`;
  if (seconds < 3600) return `${Math.floor(seconds / 60)} min ${Math.round(seconds % 60)} s`;
  return `${Math.floor(seconds / 3600)} h ${Math.round((seconds % 3600) / 60)} min`;
}

/** 0.0042: 4.2 ms */
export function latency(seconds) {
  if (seconds == null) return "–";
  if (seconds >= 10) return duration(seconds);
  return seconds >= 1 ? `${seconds.toFixed(1)} s` : `${(1000 * seconds).toFixed(seconds < 0.01 ? 1 : 0)} ms`;
}

/** Formats a Unix time. */
export const utc = (seconds) => new Date(seconds * 1000).toISOString().replace("T", " ").replace(".000", "");

const KEY_CHARACTERS_MAX = 120;

/** Shortens a key, which PD has formatted. */
function shortened(key) {
  const characters = [...key];
  return characters.length > KEY_CHARACTERS_MAX ? `${characters.slice(0, KEY_CHARACTERS_MAX).join("")}…` : key;
}

/** Formats the start and end of a key range. */
export const range = (boundaries) => boundaries.map(shortened).join(" … ");

/** Creates an element for keys or other long text, which wraps. Its tooltip has all of it. */
export const keys = (...texts) => element("span", { class: "keys", title: texts.join(" … ") }, range(texts));

export const at = (id) => document.getElementById(id);
export const quiet = (text) => element("p", { class: "quiet" }, text);
export const marked = (isBad, text) => element("span", isBad ? { class: "bad" } : {}, text);
export const plural = (number, noun) => `${number} ${noun}${number === 1 ? "" : "s"}`;
export const regionLink = (id) => element("a", { href: `#region=${id}`, "data-region": id }, String(id));

/** Creates an element. Strings become text nodes, so user data is never parsed as HTML. */
export function element(name, attributes = {}, ...children) {
  const made = document.createElement(name);
  for (const [attribute, value] of Object.entries(attributes)) {
    if (value != null && value !== false) made.setAttribute(attribute, value);
  }
  made.append(...children.filter((child) => child != null));
  return made;
}

/**
 * Updates an element's children in place. Unchanged nodes are kept, which preserves the focus, the
 * selection and a screen reader's position.
 */
export function patchChildren(place, ...wanted) {
  const there = [...place.childNodes];
  wanted.forEach((next, index) => {
    const old = there[index];
    if (old === undefined) place.append(next);
    else if (old.isEqualNode(next)) return;
    else if (old.nodeName !== next.nodeName) old.replaceWith(next);
    else if (old.nodeType === Node.TEXT_NODE) old.data = next.data;
    else {
      old.getAttributeNames().filter((name) => !next.hasAttribute(name)).forEach((name) => old.removeAttribute(name));
      for (const { name, value } of next.attributes) old.setAttribute(name, value);
      patchChildren(old, ...next.childNodes);
    }
  });
  there.slice(wanted.length).forEach((old) => old.remove());
}

/** Creates a table whose cells are strings or elements. */
export function table(names, rows) {
  const cell = (kind) => (content) => element(kind, kind === "th" ? { scope: "col" } : {}, content);
  const line = (kind) => (cells) => element("tr", {}, ...cells.map(cell(kind)));
  const made = element("table", {},
    element("thead", {}, line("th")(names)),
    element("tbody", {}, ...rows.map(line("td"))));
  return element("div", { class: "wide" }, made);
}
