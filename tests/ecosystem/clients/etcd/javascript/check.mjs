// Checks an empty etcd with the etcd3 client. Usage: node check.mjs URL

import assert from "node:assert/strict";
import { on, once } from "node:events";
import etcd3 from "etcd3";

const client = new etcd3.Etcd3({ hosts: process.argv[2] });

async function keys() {
  await client.put("fruit/apple").value("red");
  await client.put("fruit/pear").value("yellow");
  const previous = await client.put("fruit/apple").value("green").getPrevious();
  assert.equal(previous.value.toString(), "red");
  const [apple] = (await client.get("fruit/apple").exec()).kvs;
  assert.deepEqual([apple.create_revision, apple.mod_revision, apple.version], ["2", "4", "2"]);
  assert.equal(await client.get("fruit/apple").revision(2).string(), "red");
  assert.deepEqual(await client.getAll().prefix("fruit/").strings(), { "fruit/apple": "green", "fruit/pear": "yellow" });
  assert.equal((await client.delete().prefix("fruit/")).deleted, "2");
  assert.equal(await client.get("fruit/apple").string(), null);
}

async function transactions() {
  const create = (value) =>
    client.if("owner", "Create", "==", 0).then(client.put("owner").value(value)).else(client.get("owner")).commit();
  assert.equal((await create("ada")).succeeded, true);
  const refused = await create("bob");
  assert.equal(refused.succeeded, false);
  assert.equal(refused.responses[0].response_range.kvs[0].value.toString(), "ada");

  // The client's software transactions retry when they conflict, so no increment may be lost.
  await client.put("counter").value(0);
  const increment = () =>
    client.stm({ retries: 100 }).transact(async (txn) => {
      await txn.put("counter").value((await txn.get("counter").number()) + 1);
    });
  await Promise.all(Array.from({ length: 10 }, increment));
  assert.equal(await client.get("counter").number(), 10);
}

async function watches() {
  const watcher = await client.watch().prefix("news/").withPreviousKV().create();
  const responses = on(watcher, "data");
  await client.put("news/a").value("old");
  await client.put("news/a").value("new");
  await client.put("other").value("unseen");
  await client.delete().key("news/a");
  const events = [];
  while (events.length < 3) {
    const [response] = (await responses.next()).value;
    events.push(...response.events);
  }
  assert.deepEqual(
    events.map((event) => [event.type, event.kv.value.toString(), event.prev_kv?.value.toString()]),
    [
      ["Put", "old", undefined],
      ["Put", "new", "old"],
      ["Delete", "", "new"],
    ],
  );
  await watcher.cancel();
}

async function leases() {
  const lease = client.lease(600, { autoKeepAlive: false });
  await lease.put("session").value("open");
  assert.equal((await lease.keepaliveOnce()).TTL, "600");
  await lease.revoke();
  assert.equal(await client.get("session").string(), null);

  const watcher = await client.watch().key("session").create();
  const expiry = once(watcher, "delete");
  await client.lease(3, { autoKeepAlive: false }).put("session").value("brief");
  await expiry;
  await watcher.cancel();
}

async function locks() {
  const first = await client.lock("door").acquire();
  await assert.rejects(client.lock("door").acquire(), etcd3.EtcdLockFailedError);
  await first.release();
  assert.equal(await client.lock("door").do(() => "entered"), "entered");
}

async function elections() {
  const election = client.election("mayor");
  const ada = await election.campaign("ada").wait();
  const observer = await election.observe();
  assert.equal(observer.leader(), "ada");
  const bob = election.campaign("bob");
  const elected = once(bob, "elected");
  await ada.resign();
  await elected;
  while (observer.leader() !== "bob") {
    await once(observer, "change");
  }
  await observer.cancel();
  await bob.resign();
}

for (const part of [keys, transactions, watches, leases, locks, elections]) {
  await part();
  console.log(`passed: ${part.name}`);
}
client.close();
