// Polls PD and renders the console. `GET /pd/api/v1/glance` has everything but the key space and the activity.

import uPlot from "./uplot.js";
import { ROWS_MAX, showActivity } from "./activity.js";
import { showFindings, showMembers, showState, showStores } from "./health.js";
import { KeySpace } from "./keyspace.js";
import { listenForSearch } from "./region.js";
import { at, count, duration, element, keys, marked, patchChildren, percent, plural, quiet, regionLink, size, table, utc } from "./words.js";

const POLL_INTERVAL_MS = 2000;
// The wait after which the page says that PD does not respond. PD itself waits two seconds for a silent server.
const PATIENCE_MS = 4500;
// The wait after which a request is given up.
const TIMEOUT_MS = 15000;
// The history changes once a minute, so only some polls fetch it.
const HISTORY_EVERY = 15;
const NO_RESPONSE = "PD does not respond";

// A token arrives in the URL fragment, which no server sees, and then lasts as long as the tab.
function takeToken() {
  const fragment = new URLSearchParams(location.hash.slice(1));
  if (!fragment.has("token")) return;
  sessionStorage.setItem("token", fragment.get("token"));
  fragment.delete("token");
  history.replaceState(null, "", `#${fragment}`);
}
takeToken();
addEventListener("hashchange", takeToken);

async function fetchJson(path) {
  const headers = { accept: "application/json" };
  const token = sessionStorage.getItem("token");
  if (token) headers.authorization = `Bearer ${token}`;
  const response = await fetch(path, { headers, signal: AbortSignal.timeout(TIMEOUT_MS) }).catch(() => { throw new Error(NO_RESPONSE); });
  if (response.status === 401) throw new Error("open the link that `yadkv ctl access token` prints, or a new one if it has expired");
  if (!response.ok) throw new Error((await response.text()).trim() || response.statusText);
  return response.json();
}

// `own` is the protection of the member that serves this page.
function showInsecure(own, { stores }, { fronts }) {
  const isOpen = (protection) => ["insecure", "anonymous"].includes(protection);
  const open = [
    ...(isOpen(own) ? ["PD"] : []),
    ...(stores.some((store) => isOpen(store.protection)) ? ["stores"] : []),
    ...(fronts.some((front) => front.is_insecure) ? ["etcd fronts"] : []),
  ];
  at("insecure").hidden = open.length === 0;
  at("insecure").textContent = `insecure: no certificate is needed for ${open.join(", ")}`;
}

function showTotal({ regions, unavailable, bytes, keys, reads, writes }, backup) {
  const facts = [
    ["regions", count(regions)], ...(unavailable > 0 ? [["unavailable regions", marked(true, count(unavailable))]] : []),
    ["data, estimated", size(bytes)], ["rows of all versions, estimated", count(keys)],
    ["reads per second", count(reads)], ["writes per second", count(writes)],
    ["newest backup", backup?.age_s == null ? "none" : `${duration(backup.age_s)} ago`],
  ];
  patchChildren(at("total"), ...facts.map(([name, value]) =>
    element("div", {}, element("dt", {}, name), element("dd", {}, value))));
}

function showKeyspaces({ keyspaces, keyspace_count }) {
  const rows = keyspaces.map(({ id, name, state, bytes, storage, rate }) => [
    String(id), name, marked(state !== "ENABLED", state.toLowerCase()), size(bytes),
    storage == null ? "none" : marked(bytes >= storage, `${size(storage)} (${percent(bytes / storage)} used)`),
    rate == null ? "none" : `${count(rate)} units/s`,
  ]);
  const more = keyspace_count - rows.length;
  patchChildren(at("keyspaces"), table(["ID", "NAME", "STATE", "ESTIMATED SIZE", "STORAGE QUOTA", "RATE QUOTA"], rows),
    ...(more > 0 ? [quiet(`${more} more are no larger. \`yadkv ctl keyspace\` lists them all.`)] : []));
  patchChildren(at("keyspace-names"), ...keyspaces.map(({ name }) => element("option", { value: name })));
}

function showHotRegions(regions) {
  const rows = regions.map((one) => [regionLink(one.region_id), count(one.reads), count(one.writes), keys(...one.range)]);
  patchChildren(at("hot-regions"), rows.length > 0 ? table(["REGION", "READS/S", "WRITES/S", "KEYS"], rows) : quiet("No region has reported requests."));
}

function showFronts(fronts) {
  const rows = fronts.map((front) => {
    const serves = ["leader", "follower"].includes(front.state);
    return [
      front.keyspace, element("span", { class: "keys" }, front.url), element("span", serves ? {} : { class: "bad", title: front.obstacle }, front.state),
      String(front.revision), count(front.keys), size(front.index_bytes), size(front.value_bytes), percent(front.used), count(front.watchers),
    ];
  });
  at("etcd").hidden = rows.length === 0;
  patchChildren(at("fronts"), table(["KEYSPACE", "URL", "STATE", "REVISION", "KEYS", "INDEX", "VALUES", "FULL", "WATCHERS"], rows));
}

function showBackups(backup) {
  const rows = (backup?.windows ?? []).map((one) => {
    const names = [...one.keyspaces, ...(one.v1 ? ["API V1"] : []), ...(one.more_keyspaces > 0 ? [`${one.more_keyspaces} more`] : [])];
    const state = element("span", one.state === "gap" ? { class: "bad" } : {}, one.state);
    return [one.destination, state, utc(one.from), utc(one.to), duration(one.to - one.from), names.join(", ")];
  });
  at("windows").hidden = rows.length === 0;
  patchChildren(at("windows"), element("h3", {}, "Restorable times"), table(["DESTINATION", "STATE", "FROM", "TO", "LENGTH", "KEY SPACES"], rows));
}

function showOperators({ operators, operator_count }) {
  const lines = operators.map(({ region_id, reason, step, steps }) => {
    const done = steps.indexOf(step);
    return element("li", {}, "region ", regionLink(region_id),
      `: ${step ?? "done"} (${Math.max(done, 0) + 1} of ${steps.length}) – ${reason}`);
  });
  const more = operator_count - operators.length;
  if (more > 0) lines.push(element("li", {}, `and ${more} more`));
  if (lines.length === 0) lines.push(element("li", { class: "quiet" }, "No operators are running."));
  patchChildren(at("moves"), ...lines);
}

function showTransactions({ gc, waits, deadlocks }) {
  const held = gc.held_by === null ? "not blocked"
    : gc.held_by.barrier ? `blocked by barrier ${gc.held_by.barrier}` : "blocked by unresolved transactions";
  const parts = [element("p", {}, `The GC safe point is ${duration(gc.age_s)} old (GC life time ${duration(gc.life_s)}) and ${held}. ` +
    `${count(gc.garbage_rows)} garbage rows.`)];
  if (waits.length > 0) {
    const rows = waits.map((wait) =>
      [wait.transaction, wait.waits_for, keys(wait.key_text), `${wait.milliseconds} ms`]);
    parts.push(element("h3", {}, "Longest lock waits"), table(["TRANSACTION", "WAITS FOR", "KEY", "WAITED"], rows));
  }
  if (deadlocks.length > 0) {
    const rows = deadlocks.map((one) =>
      [`${duration(one.seconds_ago)} ago`, one.transactions.join(" → "), keys(one.key_texts.join(", "))]);
    parts.push(element("h3", {}, "Deadlocks of the last hour"), table(["WHEN", "TRANSACTIONS", "KEYS"], rows));
  } else {
    parts.push(element("p", { class: "quiet" }, "No deadlock in the last hour."));
  }
  patchChildren(at("transactions"), ...parts);
}

const clock = (seconds) => (seconds === null ? "--" : new Date(seconds * 1000).toTimeString().slice(0, 5));

// The line chart of the load history.
class LoadChart {
  constructor() {
    this.box = at("work");
    this.plot = null;
    new ResizeObserver(() => this.plot?.setSize(this.size())).observe(this.box);
  }

  size() {
    return { width: Math.max(this.box.clientWidth, 200), height: 130 };
  }

  show(history) {
    const data = [history.times, history.all_reads, history.all_writes];
    const span = (values) => `${count(Math.min(...values))} to ${count(Math.max(...values))}`;
    this.box.setAttribute("aria-label", history.times.length === 0 ? "No data yet"
      : `Since ${clock(history.times[0])}: ${span(history.all_reads)} reads and ${span(history.all_writes)} writes per second`);
    if (this.plot !== null) {
      this.plot.setData(data);
      return;
    }
    const style = getComputedStyle(document.documentElement);
    const paint = (name) => style.getPropertyValue(name).trim();
    const axis = { stroke: paint("--quiet"), grid: { stroke: paint("--line"), width: 1 }, ticks: { show: false } };
    this.plot = new uPlot({
      ...this.size(),
      axes: [{ ...axis, values: (_, times) => times.map(clock) }, { ...axis, values: (_, values) => values.map(count), size: 56 }],
      series: [
        { label: "at", value: (_, time) => clock(time) },
        { label: "reads", stroke: paint("--bar"), width: 2 },
        { label: "writes", stroke: paint("--accent"), width: 2 },
      ],
      scales: {
        // Show at least one hour. The bounds that uPlot proposes for a single sample span years.
        x: { range: ({ data: [times] }) => (times.length > 0 ? [Math.min(times[0], times.at(-1) - 3600), times.at(-1)] : [null, null]) },
        y: { range: (_, least, most) => [0, Math.max(most, 10)] },
      },
    }, data, this.box);
  }
}

const keySpace = new KeySpace(fetchJson);
const work = new LoadChart();

listenForSearch(fetchJson, (id) => keySpace.open(id));

// The time of the last complete update.
let updated = null;

/** Greys out the figures, which are kept for what they are worth. */
function markStale(isStale) {
  document.body.classList.toggle("stale", isStale);
  at("age").hidden = !isStale || updated === null;
  at("age").textContent = `The grey figures are from ${updated?.toTimeString().slice(0, 8)}.`;
}

function showFigures([cluster, picture, activity, member], findings) {
  showInsecure(member.protection, activity, cluster);
  at("cluster").textContent = `cluster ${cluster.cluster_id}`;
  showTotal(cluster.total, cluster.backup);
  showStores(cluster, activity, findings);
  showKeyspaces(cluster);
  showHotRegions(cluster.hot_regions);
  showActivity(activity);
  showBackups(cluster.backup);
  showFronts(cluster.fronts);
  showOperators(cluster);
  showTransactions(cluster);
  if (picture.history) work.show(picture.history);
}

/** A member without a leader has no figures, but its findings say why. `own` is its response about itself. */
async function update(withHistory, own) {
  const figures = Promise.all([
    fetchJson("pd/api/v1/glance"), keySpace.refresh(withHistory), fetchJson(`pd/api/v1/activity?slow=${ROWS_MAX}`), own,
    keySpace.showRegion(),
  ]).catch((error) => error);
  const [{ findings }, members] = await Promise.all([fetchJson("pd/api/v1/findings"), fetchJson("pd/api/v1/members")]);
  const problems = showFindings(findings);
  showMembers(members, findings);
  // Problems must not wait for the figures, which are slow during an outage.
  if (problems > 0) showVerdict(problems);
  const shown = await figures;
  const hasFailed = shown instanceof Error;
  if (hasFailed && problems === 0) throw shown;
  if (!hasFailed) {
    showFigures(shown, findings);
    updated = new Date();
  }
  showVerdict(problems);
  markStale(hasFailed);
}

function showVerdict(problems) {
  showState(problems === 0, problems === 0 ? "healthy" : plural(problems, "problem"));
  document.body.classList.remove("silent");
}

function showFailure(text) {
  showState(false, text);
  markStale(true);
  document.body.classList.add("silent");
}

/** Shows that an update is overdue. A member that responds itself is waiting for its leader. */
function showDelay(hasMemberResponded) {
  if (!hasMemberResponded) showFailure(NO_RESPONSE);
  else if (at("troubles").hidden) showFailure("PD's leader does not respond");
  else markStale(true);
}

async function poll(number) {
  let hasMemberResponded = false;
  const own = fetchJson("certificates").then((member) => {
    hasMemberResponded = true;
    return member;
  });
  const patience = setTimeout(() => showDelay(hasMemberResponded), PATIENCE_MS);
  try {
    await update(number % HISTORY_EVERY === 0 || keySpace.history === null, own);
    document.body.dataset.turns = number + 1;
  } catch (error) {
    showFailure(error.message === NO_RESPONSE ? NO_RESPONSE : `request failed: ${error.message}`);
  }
  clearTimeout(patience);
  setTimeout(() => {
    if (!document.hidden) return poll(number + 1);
    // A hidden tab does not poll, and must not look current when it is shown again.
    showFailure("updating …");
    document.addEventListener("visibilitychange", () => poll(number + 1), { once: true });
  }, POLL_INTERVAL_MS);
}

poll(0);
