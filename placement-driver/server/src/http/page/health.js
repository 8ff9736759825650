// Renders the findings of `yadkv ctl doctor`, and the servers that they concern. The page has no checks of its own.

import { requestCells } from "./activity.js";
import { at, count, duration, element, marked, patchChildren, percent, plural, size, table } from "./words.js";

export function showState(isGood, text) {
  at("state").className = isGood ? "good" : "bad";
  patchChildren(at("state"), document.createTextNode(text));
}

function line({ level, message, advice, runbook }) {
  const link = runbook ? element("a", { href: `handbook/${runbook}`, target: "_blank" }, "runbook") : null;
  return element("li", {}, marked(level === "error", `${level}: `), message, " ", link, element("div", { class: "quiet" }, advice));
}

/** Returns the number of problems. */
export function showFindings(findings) {
  const problems = findings.filter((one) => one.is_problem).sort((one, other) => (other.level === "error") - (one.level === "error"));
  at("troubles").hidden = problems.length === 0;
  patchChildren(at("troubles").querySelector("ul"), ...problems.map(line));
  const advice = findings.filter((one) => !one.is_problem && one.level !== "ok");
  at("advice").hidden = advice.length === 0;
  at("advice").querySelector("summary").textContent = plural(advice.length, "recommendation");
  patchChildren(at("advice").querySelector("ul"), ...advice.map(line));
  return problems.length;
}

/** Returns a server's HEALTH cell. */
function health(findings, server) {
  const problems = findings.filter((one) => one.is_problem && one.server === server);
  if (problems.length === 0) return "healthy";
  return element("span", { class: "bad", title: problems.map((one) => one.message).join("\n") }, plural(problems.length, "problem"));
}

export function showMembers({ members, leader }, findings) {
  at("who").textContent = `${plural(members.length, "PD member")}, ${leader ? `leader ${leader.name}` : "no leader"}`;
  const rows = members.map((member) => [
    String(member.member_id), member.name, member.client_urls.join(", "),
    member.member_id === leader?.member_id ? "leader" : member.is_learner ? "learner" : "voter", health(findings, `pd ${member.member_id}`),
  ]);
  patchChildren(at("members"), table(["PD", "NAME", "URL", "ROLE", "HEALTH"], rows));
}

export function showStores({ stores, even }, activity, findings) {
  at("even").textContent = `Imbalance: leaders ${percent(even.leaders)}, data ${percent(even.data)}, load ${percent(even.load)}`;
  const rows = stores.filter(({ store }) => store.state_name !== "Tombstone").map(({ store, status }) => {
    const used = status.capacity ? 1 - status.available / status.capacity : null;
    const fill = element("meter", { min: 0, max: 1, high: 0.8, value: used ?? 0, "aria-label": "used" });
    const leaving = status.leaving ? `, ${duration(status.leaving.seconds_left)} left` : "";
    const evicted = status.evicts_leaders ? ", leaders evicted" : "";
    const own = activity.stores.find((one) => one.store_id === store.id);
    // PD counts a store as Up for a while after its last heartbeat, and keeps its figures.
    const isSilent = own?.error != null;
    const silence = isSilent ? `, last heartbeat ${duration(status.silence_seconds)} ago` : "";
    const leaders = isSilent && status.leader_count > 0 ? element("span", { class: "quiet" }, `was ${count(status.leader_count)}`) : count(status.leader_count);
    return [
      String(store.id), store.address, health(findings, `store ${store.id}`),
      marked(store.state_name !== "Up" || isSilent, store.state_name + silence + leaving + evicted),
      element("span", {}, fill, ` ${percent(used)}`), size(status.available), count(status.region_count), leaders, ...requestCells(own),
    ];
  });
  const names = ["STORE", "ADDRESS", "HEALTH", "STATE", "DISK", "FREE", "REPLICAS", "LEADERS", "REQUESTS/S", "P99", "ERRORS/S"];
  patchChildren(at("stores"), table(names, rows));
}
