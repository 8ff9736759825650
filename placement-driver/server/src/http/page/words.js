// Formatting of numbers and keys, and DOM helpers.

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

/** The names of the keyspaces that the map has shown, by id. */
export const keyspaceNames = new Map([[0, "DEFAULT"]]);

/** Parses hexadecimal digits. */
function bytes(hex) {
  return hex.match(/../g)?.map((pair) => parseInt(pair, 16)) ?? [];
}

// Decodes a memcomparable key: groups of eight bytes, each followed by 255 minus its padding length.
function decoded(raw) {
  const key = [];
  for (let at = 0; at + 9 <= raw.length; at += 9) {
    const filled = 255 - raw[at + 8];
    if (filled > 8) return null;
    key.push(...raw.slice(at, at + 8 - filled));
    if (filled > 0) return at + 9 === raw.length ? key : null;
  }
  return null;
}

function text(key) {
  const decoder = new TextDecoder("utf-8", { fatal: true });
  try {
    const read = decoder.decode(new Uint8Array(key));
    // Escape invisible characters.
    return read.replace(/[\p{C}\\]/gu, (one) =>
      one === "\\" ? "\\\\" : `\\u{${one.codePointAt(0).toString(16)}}`);
  } catch {
    return key.map((byte) => (byte > 32 && byte < 127 && byte !== 92)
      ? String.fromCharCode(byte)
      : `\\x${byte.toString(16).padStart(2, "0")}`).join("");
  }
}

/** Formats a key such as `raw DEFAULT: user42`. An infinite boundary is empty. */
export function formatKey(hex) {
  if (hex === "?") return "(redacted)";
  const raw = bytes(hex);
  const key = decoded(raw);
  if (key === null) return text(raw);
  const [mode, high, middle, low, ...rest] = key;
  const kind = { 114: "raw", 120: "transactional" }[mode];
  if (kind === undefined || key.length < 4 || high !== 0) {
    return key.length > 0 && key.every((byte) => byte === 255) ? "above all keys" : text(key);
  }
  const id = middle * 256 + low;
  if (rest.length === 0 && !keyspaceNames.has(id) && keyspaceNames.has(id - 1)) return `end of ${kind} ${keyspaceNames.get(id - 1)}`;
  const keyspace = keyspaceNames.get(id) ?? `keyspace ${id}`;
  return rest.length === 0 ? `start of ${kind} ${keyspace}` : `${kind} ${keyspace}: ${text(rest)}`;
}

/** Formats a key range. */
export function range(start, end) {
  const from = start === "" ? "the first key" : formatKey(start);
  const to = end === "" ? "the last key" : formatKey(end);
  return `${from} … ${to}`;
}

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
