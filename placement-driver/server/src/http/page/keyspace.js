// The key-space heat map: regions from left to right, above their load history with the newest row last.

import { describeRegion } from "./region.js";
import { count, element, duration, plural, range, patchChildren, size } from "./words.js";

const CELLS = 256;
// Brightness increases with the value, so the map is readable without colour vision.
// The lowest value is lighter than the page, so that an idle region is still visible.
const COLOURS = [[62, 84, 122], [104, 88, 160], [176, 82, 122], [232, 120, 70], [252, 220, 130]];

function colour(part) {
  const at = Math.min(Math.max(part, 0), 1) * (COLOURS.length - 1);
  const low = Math.min(Math.floor(at), COLOURS.length - 2);
  return COLOURS[low].map((from, index) => Math.round(from + (COLOURS[low + 1][index] - from) * (at - low)));
}

/** Paints values in rows, with a gap after each cell. The browser scales them up. */
function paint(canvas, rows, most) {
  const cells = Math.max(rows[0]?.length ?? 1, 1);
  const width = Math.max(Math.floor(canvas.clientWidth / cells), 2);
  canvas.width = cells * width;
  canvas.height = Math.max(rows.length, 1);
  const context = canvas.getContext("2d");
  rows.forEach((row, y) => row.forEach((value, x) => {
    // Most cells have little load, which a logarithmic scale still distinguishes.
    context.fillStyle = `rgb(${colour(most > 0 ? Math.log1p(value) / Math.log1p(most) : 0)})`;
    context.fillRect(x * width, y, width - 1, 1);
  }));
}

/** Returns one label for each run of cells in the same keyspace, as wide as the run. */
function spaceLabels(cells) {
  const runs = [];
  for (const cell of cells) {
    const name = cell.keyspace ? `${cell.keyspace.name} ${cell.keyspace.txn ? "txn" : "raw"}` : "API V1";
    if (runs.at(-1)?.name !== name) runs.push({ name, cells: 0, regions: 0, bytes: 0 });
    const run = runs.at(-1);
    run.cells += 1;
    run.regions += cell.region_count;
    run.bytes += cell.bytes;
  }
  return runs.map(({ name, cells, regions, bytes }) => {
    const facts = `${plural(regions, "region")}, ${size(bytes)}`;
    return element("div", { style: `flex: ${cells}`, title: `${name}: ${facts}` }, element("b", {}, name), element("span", {}, facts));
  });
}

/** Returns the marks that lie over the cells of the selected and the unavailable regions. */
function marks(cells, selected) {
  const mark = (kind, index) =>
    element("div", { class: kind, style: `left: ${100 * index / cells.length}%; width: ${100 / cells.length}%` });
  const unavailable = cells.flatMap((cell, index) => (cell.unavailable > 0 ? [mark("unavailable", index)] : []));
  return selected == null ? unavailable : [...unavailable, mark("selected", selected)];
}

/** The heat map. Its range, selected region and metric are in the URL, so a view can be shared. */
export class KeySpace {
  constructor(fetchJson) {
    this.fetchJson = fetchJson;
    this.map = document.getElementById("map");
    this.heat = document.getElementById("heat");
    this.place = document.getElementById("place");
    this.region = document.getElementById("region");
    this.scale = document.getElementById("scale");
    this.spaces = document.getElementById("spaces");
    this.out = document.getElementById("out");
    this.choice = document.getElementById("choice");
    this.cells = [];
    this.history = null;
    this.at = 0;
    this.read();
    this.scrollsToRegion = this.shown !== null;
    this.listen();
  }

  /** Reads the view from the URL fragment. */
  read() {
    const params = new URLSearchParams(location.hash.slice(1));
    // PD would refuse every poll with a mangled bound.
    const bound = (name) => params.get(name)?.match(/^([\da-f]{2})+$/i)?.[0] ?? "";
    this.from = bound("from");
    this.to = bound("to");
    this.shown = params.get("region");
    const by = this.choice.elements.by;
    by.value = params.get("by") ?? "requests";
    if (by.value === "") by.value = "requests";
    this.out.disabled = this.from === "" && this.to === "";
  }

  go(wanted) {
    const now = { from: this.from, to: this.to, region: this.shown ?? "", by: this.choice.elements.by.value, ...wanted };
    const kept = Object.entries(now).filter(([, value]) => value !== "");
    location.hash = new URLSearchParams(kept).toString();
  }

  listen() {
    addEventListener("hashchange", () => {
      const before = this.shown;
      this.read();
      this.scrollsToRegion ||= this.shown !== null && this.shown !== before;
      this.history = null;
      this.refresh(true).catch((error) => { this.place.textContent = error.message; });
      this.showRegion();
    });
    // A link to a region keeps the colouring, and scrolls even if that region is selected already.
    document.addEventListener("click", (event) => {
      if (!event.target.dataset.region || event.ctrlKey || event.metaKey) return;
      event.preventDefault();
      this.open(event.target.dataset.region);
    });
    this.choice.addEventListener("change", () => this.go({}));
    this.out.addEventListener("click", () => this.go({ from: "", to: "" }));
    let dragStart = null;
    const cell = (event) => {
      const box = this.map.getBoundingClientRect();
      const at = Math.floor((event.clientX - box.left) / box.width * this.cells.length);
      return Math.min(Math.max(at, 0), this.cells.length - 1);
    };
    this.map.addEventListener("pointerdown", (event) => { dragStart = cell(event); });
    this.map.addEventListener("pointermove", (event) => this.describeCell(cell(event)));
    this.map.addEventListener("pointerup", (event) => {
      const [first, last] = [dragStart ?? cell(event), cell(event)].sort((one, other) => one - other);
      dragStart = null;
      this.enter(first, last);
    });
    this.map.addEventListener("keydown", (event) => {
      const steps = { ArrowLeft: -1, ArrowRight: 1 };
      if (event.key in steps) this.describeCell(this.at + steps[event.key]);
      else if (event.key === "Home") this.describeCell(0);
      else if (event.key === "End") this.describeCell(this.cells.length - 1);
      else if (event.key === "Enter") this.enter(this.at, this.at);
      else if (event.key === "Escape") this.go({ from: "", to: "", region: "" });
      else return;
      event.preventDefault();
    });
  }

  /** Describes the cell under the cursor. */
  describeCell(at) {
    if (this.cells.length === 0) return;
    this.at = Math.min(Math.max(at, 0), this.cells.length - 1);
    const cell = this.cells[this.at];
    const what = cell.region_id == null
      ? `${cell.region_count} regions${cell.unavailable > 0 ? `, ${cell.unavailable} of them unavailable` : ""}`
      : `region ${cell.region_id}${cell.unavailable > 0 ? ", which is unavailable" : ""}`;
    this.place.textContent = `${range(cell.range)}: ${what}, about ${size(cell.bytes)}, ` +
      `${count(cell.reads)} reads and ${count(cell.writes)} writes per second`;
  }

  /** Selects a region, or zooms into a range. */
  enter(first, last) {
    const [one, other] = [this.cells[first], this.cells[last]];
    if (one === undefined) return;
    this.describeCell(last);
    if (first === last && one.region_id != null) this.go({ region: String(one.region_id) });
    else if (one.start_key !== "?" && other.end_key !== "?") this.go({ from: one.start_key, to: other.end_key });
  }

  /** Fetches the cells, and optionally their history. */
  async refresh(withHistory) {
    const wanted = new URLSearchParams({ from: this.from, to: this.to, cells: CELLS, history: withHistory });
    if (/^\d{1,18}$/.test(this.shown)) wanted.set("region", this.shown);
    const view = location.hash;
    const found = await this.fetchJson(`pd/api/v1/map?${wanted}`);
    if (view !== location.hash) return found;
    this.cells = found.cells.map((cell) => ({ ...cell, requests: cell.reads + cell.writes }));
    this.selected = found.selected;
    if (found.history !== null) this.history = found.history;
    this.draw();
    return found;
  }

  draw() {
    const chosen = this.choice.elements.by.value;
    const isIdle = ["requests", "reads", "writes"].includes(chosen) && this.cells.every((cell) => cell[chosen] === 0);
    const by = isIdle ? "bytes" : chosen;
    const values = this.cells.map((cell) => cell[by] ?? 0);
    const most = Math.max(...values, 0);
    const scale = { bytes: most > 0 ? `size, from 0 to ${size(most)}` : "size, and all regions are empty", newest_id: "the order of the splits, from oldest to newest" }[by]
      ?? `${by}, from 0 to ${count(most)} per second`;
    this.scale.textContent = `${isIdle ? `No region has reported ${chosen}. ` : ""}The colour shows ${scale}.` +
      (this.cells.some((cell) => cell.unavailable > 0) ? " A red stripe marks unavailable regions." : "");
    patchChildren(document.getElementById("marks"), ...marks(this.cells, this.selected));
    patchChildren(this.spaces, ...spaceLabels(this.cells));
    if (by === "newest_id") {
      // Colour by rank rather than by id.
      const ids = [...new Set(values)].sort((one, other) => one - other);
      const ranks = new Map(ids.map((id, rank) => [id, Math.expm1(5 * rank / ids.length)]));
      paint(this.map, [values.map((id) => ranks.get(id))], Math.expm1(5));
    } else {
      paint(this.map, [values], most);
    }
    const { reads, writes } = this.history ?? { reads: [], writes: [] };
    const rows = { reads, writes }[chosen] ?? reads.map((row, y) => row.map((value, x) => value + writes[y][x]));
    const fits = rows.filter((row) => row.length === this.cells.length);
    this.heat.hidden = fits.every((row) => row.every((value) => value === 0));
    paint(this.heat, fits, Math.max(...fits.map((row) => Math.max(...row)), 1));
    const times = this.history?.times ?? [];
    const first = times.length > 0 ? duration(Date.now() / 1000 - times[0]) : "0 s";
    const what = { reads: "Reads", writes: "Writes" }[chosen] ?? "Requests";
    const busiest = this.busiest(fits);
    this.heat.setAttribute("aria-label", `${what} per key range over the last ${first}, newest at the bottom` +
      (busiest === null ? "" : `; hottest range: ${busiest}`));
    this.heat.title = this.heat.getAttribute("aria-label");
  }

  /** Describes the range with the highest total load. */
  busiest(rows) {
    const sums = this.cells.map((_, at) => rows.reduce((sum, row) => sum + row[at], 0));
    const most = Math.max(...sums, 0);
    if (most === 0) return null;
    return range(this.cells[sums.indexOf(most)].range);
  }

  /** Selects a region among all keys, and scrolls to it. */
  open(id) {
    this.scrollsToRegion = true;
    const before = location.hash;
    this.go({ from: "", to: "", region: String(id) });
    if (location.hash === before) this.showRegion();
  }

  async showRegion() {
    const id = this.shown;
    this.region.hidden = !id;
    if (!id) return;
    const description = await describeRegion(this.fetchJson, id);
    if (id !== this.shown) return;
    patchChildren(this.region, ...description);
    if (this.scrollsToRegion) document.getElementById("choice").scrollIntoView();
    this.scrollsToRegion = false;
  }
}
