// Renders `GET /pd/api/v1/activity`: slow requests, watches and backups.

import { count, duration, element, latency, patchChildren, percent, range, size, table, utc } from "./words.js";

const ROWS_MAX = 10;
// A watch that is further behind is marked.
const LAG_MAX_S = 10;

const at = (id) => document.getElementById(id);
const quiet = (text) => element("p", { class: "quiet" }, text);
const marked = (isBad, text) => element("span", isBad ? { class: "bad" } : {}, text);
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

function showSlow(stores) {
  const slow = ofAllStores(stores, "slow").sort((one, other) => one.seconds_ago - other.seconds_ago);
  const rows = slow.slice(0, ROWS_MAX).map((one) => [
    `${duration(one.seconds_ago)} ago`, String(one.store), one.call,
    element("a", { href: `#region=${one.region_id}` }, String(one.region_id)), latency(one.seconds), one.error ?? "",
  ]);
  patchChildren(at("slow"), rows.length > 0 ? table(["WHEN", "STORE", "CALL", "REGION", "TOOK", "ERROR"], rows)
    : quiet("No request has taken 250 ms since the stores started."));
}

function showWatches(stores) {
  const watches = ofAllStores(stores, "watches").sort((one, other) => other.lag_s - one.lag_s);
  const rows = watches.slice(0, ROWS_MAX).map((one) => [
    String(one.store), element("span", { class: "keys" }, range(one.start, one.end)), marked(one.lag_s > LAG_MAX_S, latency(one.lag_s)),
    size(one.queued_bytes), one.blocked_by ?? "",
  ]);
  const more = stores.reduce((sum, store) => sum + (store.watch_count ?? 0), 0) - rows.length;
  patchChildren(at("watches"), rows.length > 0 ? table(["STORE", "KEYS", "LAG", "QUEUED", "BLOCKED BY"], rows) : quiet("No watches."),
    ...(more > 0 ? [quiet(`${more} more are less far behind.`)] : []));
}

function showJobs({ jobs, schedules }) {
  const plans = schedules.map((one) => element("p", one.overdue ? { class: "bad" } : {},
    `Schedule ${one.name} writes to ${one.destination} ${one.continuous ? "continuously" : `next at ${utc(one.next_at)}`}` +
    `${one.overdue ? ", and is overdue" : ""}.`));
  const rows = jobs.map((job) => [
    String(job.id), job.kind, marked(["failed", "interrupted"].includes(job.state), job.state), utc(job.created_at),
    duration(job.updated_at - job.created_at),
    size(job.bytes) + (job.state === "running" && job.total_bytes > 0 ? ` (${percent(job.bytes / job.total_bytes)})` : ""),
    element("span", { class: "keys" }, job.error),
  ]);
  patchChildren(at("jobs"), ...(plans.length > 0 ? plans : [quiet("No backup is scheduled. `yadkv backup schedule` adds one.")]),
    ...(rows.length > 0 ? [table(["JOB", "KIND", "STATE", "STARTED", "TOOK", "DATA", "ERROR"], rows)] : []));
}

export function showActivity(activity) {
  showSlow(activity.stores);
  showWatches(activity.stores);
  showJobs(activity);
}
