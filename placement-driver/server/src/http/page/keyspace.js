// The key-space heat map: regions from left to right, above their load history with the newest row last.

import { formatKey, count, element, duration, keyspaceNames, range, patchChildren, size, table } from "./words.js";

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
    const facts = `${regions} ${regions === 1 ? "region" : "regions"}, ${size(bytes)}`;
    return element("div", { style: `flex: ${cells}`, title: `${name}: ${facts}` }, element("b", {}, name), element("span", {}, facts));
  });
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
    this.described = null;
    this.read();
    this.listen();
  }

  /** Reads the view from the URL fragment. */
  read() {
    const params = new URLSearchParams(location.hash.slice(1));
    this.from = params.get("from") ?? "";
    this.to = params.get("to") ?? "";
    this.shown = params.get("region");
    const by = this.choice.elements.by;
    by.value = params.get("by") ?? "reads";
    if (by.value === "") by.value = "reads";
    this.out.disabled = this.from === "" && this.to === "";
  }

  go(wanted) {
    const now = { from: this.from, to: this.to, region: this.shown ?? "", by: this.choice.elements.by.value, ...wanted };
    const kept = Object.entries(now).filter(([, value]) => value !== "");
    location.hash = new URLSearchParams(kept).toString();
  }

  listen() {
    addEventListener("hashchange", () => {
      this.read();
      this.history = null;
      this.refresh(true);
      this.showRegion();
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
      ? `${cell.region_count} regions`
      : `region ${cell.region_id}, led by store ${cell.store_id ?? "–"}`;
    this.place.textContent = `${range(cell.start_key, cell.end_key)}: ${what}, ${size(cell.bytes)}, ` +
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
    const found = await this.fetchJson(`pd/api/v1/map?${wanted}`);
    this.cells = found.cells;
    for (const { keyspace } of this.cells) if (keyspace) keyspaceNames.set(keyspace.id, keyspace.name);
    if (found.history !== null) this.history = found.history;
    this.draw();
    return found;
  }

  draw() {
    const chosen = this.choice.elements.by.value;
    const isIdle = ["reads", "writes"].includes(chosen) && this.cells.every((cell) => cell[chosen] === 0);
    const by = isIdle ? "bytes" : chosen;
    const values = this.cells.map((cell) => cell[by] ?? 0);
    const most = Math.max(...values, 0);
    const scale = { bytes: most > 0 ? `size, from 0 to ${size(most)}` : "size, and all regions are empty", newest_id: "the order of the splits, from oldest to newest" }[by]
      ?? `${by}, from 0 to ${count(most)} per second`;
    this.scale.textContent = `${isIdle ? `There are no ${chosen} now. ` : ""}The colour shows ${scale}.`;
    patchChildren(this.spaces, ...spaceLabels(this.cells));
    if (by === "newest_id") {
      // Colour by rank rather than by id.
      const ids = [...new Set(values)].sort((one, other) => one - other);
      const ranks = new Map(ids.map((id, rank) => [id, Math.expm1(5 * rank / ids.length)]));
      paint(this.map, [values.map((id) => ranks.get(id))], Math.expm1(5));
    } else {
      paint(this.map, [values], most);
    }
    const rows = (chosen === "writes" ? this.history?.writes : this.history?.reads) ?? [];
    const fits = rows.filter((row) => row.length === this.cells.length);
    this.heat.hidden = fits.every((row) => row.every((value) => value === 0));
    paint(this.heat, fits, Math.max(...fits.flat(), 1));
    const times = this.history?.times ?? [];
    const first = times.length > 0 ? duration(Date.now() / 1000 - times[0]) : "0 s";
    const what = chosen === "writes" ? "Writes" : "Reads";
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
    const { start_key, end_key } = this.cells[sums.indexOf(most)];
    return range(start_key, end_key);
  }

  /** Shows the selected region's replicas and explains its placement. */
  async showRegion() {
    const id = this.shown;
    this.region.hidden = !id;
    if (!id) {
      this.described = null;
      return;
    }
    const page = `pd/api/v1/region/id/${encodeURIComponent(id)}`;
    try {
      const [region, why, reports] = await Promise.all(
        [page, `${page}/why`, `${page}/replicas`].map((path) => this.fetchJson(path)));
      if (id !== this.shown) return;
      if (id !== this.described) this.place.textContent = `Region ${id} is described below.`;
      this.described = id;
      patchChildren(this.region, ...describe(region, why, reports.replicas));
    } catch (error) {
      patchChildren(this.region, element("p", { class: "bad" }, `Region ${id}: ${error.message}`));
    }
  }
}

function describe(region, why, replicas) {
  const leader = region.leader?.store_id;
  const rows = region.peers.map((peer) => {
    const report = replicas.find((one) => one.store_id === peer.store_id) ?? {};
    const replica = report.replica ?? {};
    const down = region.down_peers.some((one) => one.peer?.id === peer.id);
    const lags = region.pending_peers.some((one) => one.id === peer.id);
    const state = down ? "down" : lags ? "lagging" : peer.store_id === leader ? "leader" : "follower";
    const log = replica.last_index == null ? "–" : count(replica.last_index - (replica.first_index ?? 0) + 1);
    return [
      `store ${peer.store_id}`, peer.role_name, state, report.error ?? String(replica.applied_index ?? replica.applied ?? "–"),
      log,
    ];
  });
  const reasons = why.moves.map((move) => {
    const what = move.kind === "transfer-leader" ? "leader" : "replica";
    const worth = move.gain == null ? "" : `, gain/cost ${(move.gain / move.price).toFixed(1)}`;
    const barred = move.barred == null ? "" : `; blocked: ${move.barred}`;
    return element("li", {}, `${what} ${move.from_store_id} → ${move.to_store_id}${worth}${barred}`);
  });
  const facts = [
    why.placed && `last moved ${duration(why.placed.seconds_ago)} ago: ${why.placed.reason}`,
    why.rule && `rule ${why.rule}`,
    why.running && `running: ${why.running}`,
    why.stuck && `cannot be repaired: ${why.stuck}`,
    why.whole_seconds != null && "hot region that cannot be split: nearly all requests are for one key",
  ].filter(Boolean);
  return [
    element("h3", {}, `Region ${region.id}`),
    element("p", {}, `${formatKey(region.start_key) || "the first key"} … ${formatKey(region.end_key) || "the last key"}`),
    element("p", {}, `${size(region.approximate_bytes)} in ${count(region.approximate_keys)} keys, ` +
      `${count(region.load)} gets per second, reported ${duration(region.reported_seconds_ago)} ago`),
    table(["REPLICA", "ROLE", "STATE", "APPLIED", "LOG ENTRIES"], rows),
    element("h3", {}, "Placement"),
    ...facts.map((fact) => element("p", {}, fact)),
    reasons.length > 0 ? element("ul", {}, ...reasons) : element("p", { class: "quiet" }, "No moves are possible."),
  ];
}
