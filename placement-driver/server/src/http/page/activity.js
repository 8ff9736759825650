// Renders `GET /pd/api/v1/activity`: slow requests, hot keys, watches and backups.

import { at, count, duration, element, keys, latency, marked, patchChildren, percent, quiet, regionLink, size, table, utc } from "./words.js";

export const ROWS_MAX = 10;
// A watch that is further behind is marked.
const LAG_MAX_S = 10;

const ofAllStores = (stores, list) => stores.flatMap((store) => (store[list] ?? []).map((one) => ({ ...one, store: store.store_id })));

/** Returns the throughput, p99 and error cells of a store's row. */
export function requestCells(store) {
  if (!store?.rates) return [element("span", { title: store?.error }, "–"), "–", "–"];
  const errors = Object.entries(store.rates.errors).sort(([, one], [, other]) => other - one);
  const total = errors.reduce((sum, [, rate]) => sum + rate, 0);
  const title = errors.map(([kind, rate]) => `${kind}: ${rate.toFixed(1)}`).join(", ");
  const text = errors.length === 0 ? "0" : `${total < 10 ? total.toFixed(1) : count(total)} (${errors[0][0]})`;
  // A few errors are routine after a split or a leader transfer.
  const isBad = total > 0.05 * store.rates.requests;
  return [count(store.rates.requests), latency(store.rates.p99_s), element("span", { title, class: isBad && "bad" }, text)];
}

/** Returns a remark about the stores that a list lacks. */
function missing(stores) {
  const ids = stores.filter((store) => store.error).map((store) => store.store_id);
  return ids.length > 0 ? [quiet(`Not included, because they do not respond: store ${ids.join(", ")}.`)] : [];
}

/** Lists the stages of a slow request, with the cause first. */
function stages(request) {
  const longest = Object.entries(request.stages ?? {}).filter(([, seconds]) => seconds >= 0.001).sort(([, one], [, other]) => other - one);
  const [cause, ...others] = longest.map(([name, seconds]) => `${name} ${latency(seconds)}`);
  return element("span", {}, element("b", {}, cause ?? "–"), ...others.map((text) => `, ${text}`));
}

function showSlow(stores) {
  const slow = ofAllStores(stores, "slow").sort((one, other) => one.seconds_ago - other.seconds_ago);
  const rows = slow.slice(0, ROWS_MAX).map((one) => [
    `${duration(one.seconds_ago)} ago`, one.call, latency(one.seconds), stages(one), keys(one.key_text ?? "–"),
    regionLink(one.region_id), String(one.store), one.client ?? "–", one.trace_id ?? "", one.error ?? "",
  ]);
  const names = ["WHEN", "CALL", "TOOK", "SPENT IN", "KEY", "REGION", "STORE", "CLIENT", "TRACE ID", "ERROR"];
  patchChildren(at("slow"), rows.length > 0 ? table(names, rows) : quiet("No request has taken 250 ms since the stores started."),
    ...missing(stores));
}

function showHotKeys(stores) {
  const hot = ofAllStores(stores, "hot_keys").sort((one, other) => other.reads + other.writes - one.reads - one.writes);
  const rate = (value) => (value > 0 && value < 10 ? value.toFixed(1) : count(value));
  const rows = hot.slice(0, ROWS_MAX).map((one) =>
    [keys(one.key_text ?? "–"), rate(one.reads), rate(one.writes), regionLink(one.region_id), String(one.store)]);
  patchChildren(at("hot-keys"), rows.length > 0 ? table(["KEY", "READS/S", "WRITES/S", "REGION", "STORE"], rows) : quiet("No key stands out."),
    ...missing(stores));
}

function showWatches(stores) {
  const watches = ofAllStores(stores, "watches").sort((one, other) => other.lag_s - one.lag_s);
  const rows = watches.slice(0, ROWS_MAX).map((one) => [
    String(one.store), keys(...one.range), marked(one.lag_s > LAG_MAX_S, latency(one.lag_s)),
    size(one.queued_bytes), one.blocked_by ?? "",
  ]);
  const more = stores.reduce((sum, store) => sum + (store.watch_count ?? 0), 0) - rows.length;
  patchChildren(at("watches"), rows.length > 0 ? table(["STORE", "KEYS", "LAG", "QUEUED", "BLOCKED BY"], rows) : quiet("No watches."),
    ...(more > 0 ? [quiet(`${more} more are less far behind.`)] : []), ...missing(stores));
}

function showJobs({ jobs, schedules }) {
  const plans = schedules.map((one) => element("p", one.overdue ? { class: "bad" } : {},
    `Schedule ${one.name} writes to ${one.destination} ${one.continuous ? "continuously" : `next at ${utc(one.next_at)}`}` +
    `${one.overdue ? ", and is overdue" : ""}.`));
  const rows = jobs.map((job) => [
    String(job.id), job.kind, marked(["failed", "interrupted"].includes(job.state), job.state),
    keys(job.destination ?? "–"), keys(job.key_spaces ?? "–"), utc(job.created_at),
    duration(job.updated_at - job.created_at),
    size(job.bytes) + (job.state === "running" && job.total_bytes > 0 ? ` (${percent(job.bytes / job.total_bytes)})` : ""),
    element("span", { class: "keys" }, job.error),
  ]);
  patchChildren(at("jobs"), ...(plans.length > 0 ? plans : [quiet("No backup is scheduled. `yadkv backup schedule` adds one.")]),
    ...(rows.length > 0 ? [table(["JOB", "KIND", "STATE", "DESTINATION", "KEY SPACES", "STARTED", "TOOK", "DATA", "ERROR"], rows)] : []));
}

export function showActivity(activity) {
  showSlow(activity.stores);
  showHotKeys(activity.stores);
  showWatches(activity.stores);
  showJobs(activity);
}
