// Finds the region of a key, and describes the selected region.

import { at, count, duration, element, keys, marked, patchChildren, quiet, size, table } from "./words.js";

/** Makes the search form call `open` with the id of the key's region. */
export function listenForSearch(fetchJson, open) {
  const form = at("find");
  form.addEventListener("change", () => { form.elements.keyspace.disabled = form.elements.kind.value.endsWith("v1"); });
  form.addEventListener("submit", async (event) => {
    event.preventDefault();
    const { keyspace, kind, key } = form.elements;
    const wanted = new URLSearchParams({ txn: kind.value.startsWith("txn"), key: key.value });
    if (!keyspace.disabled) wanted.set("keyspace", keyspace.value.trim() || "DEFAULT");
    try {
      const { region_id } = await fetchJson(`pd/api/v1/find?${wanted}`);
      patchChildren(at("found"), marked(false, `The key belongs to region ${region_id}.`));
      open(region_id);
    } catch (error) {
      patchChildren(at("found"), marked(true, error.message));
    }
  });
}

/** Returns the elements that show a region's replicas and explain its placement. */
export async function describeRegion(fetchJson, id) {
  const page = `pd/api/v1/region/id/${encodeURIComponent(id)}`;
  // PD cannot explain a region that has not reported to it.
  const placement = fetchJson(`${page}/why`).then(describePlacement, (error) => [quiet(error.message)]);
  try {
    return [...describeReplicas(await fetchJson(`${page}/replicas`)), element("h3", {}, "Placement"), ...await placement];
  } catch (error) {
    return [element("p", { class: "bad" }, `Region ${id}: ${error.message}`)];
  }
}

function describeReplicas({ region, range, reads, writes, leader_store_id, replicas }) {
  const rows = region.peers.map((peer) => {
    const { replica, error } = replicas.find((one) => one.store_id === peer.store_id);
    const lags = region.pending_peers.some((one) => one.id === peer.id);
    const down = region.down_peers.some((one) => one.peer?.id === peer.id);
    const state = error ? "no response" : peer.store_id === leader_store_id ? "leader" : down ? "down" : lags ? "lagging" : "follower";
    const log = replica?.last_index == null ? "–" : count(replica.last_index - replica.first_index + 1);
    return [
      `store ${peer.store_id}`, peer.role_name, element("span", { class: !["leader", "follower"].includes(state) && "bad", title: error }, state),
      String(replica?.applied_index ?? "–"), log,
    ];
  });
  const reported = region.reported_seconds_ago == null ? "It has not reported to PD's leader yet."
    : `About ${size(region.approximate_bytes)} in ${count(region.approximate_keys)} rows, with ${count(reads)} reads and ` +
      `${count(writes)} writes per second, as reported ${duration(region.reported_seconds_ago)} ago.`;
  return [
    element("h3", {}, `Region ${region.id}`, leader_store_id == null ? marked(true, ": no replica says that it leads") : `, led by store ${leader_store_id}`),
    element("p", {}, keys(...range)),
    element("p", {}, reported),
    table(["REPLICA", "ROLE", "STATE", "APPLIED", "LOG ENTRIES"], rows),
  ];
}

function describePlacement(why) {
  const reasons = why.moves.map((move) => {
    const what = move.kind === "transfer-leader" ? "leader" : "replica";
    const worth = move.gain == null ? "" : `, benefit/cost ${(move.gain / move.price).toFixed(1)}`;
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
    ...facts.map((fact) => element("p", {}, fact)),
    reasons.length > 0 ? element("ul", {}, ...reasons) : quiet("No moves are possible."),
  ];
}
