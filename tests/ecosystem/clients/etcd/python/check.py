"""Checks an empty etcd with the aetcd client. Usage: check.py URL"""

import asyncio
import sys
from urllib.parse import urlsplit

import aetcd


def expect(actual, expected):
    if actual != expected:
        raise AssertionError(f"expected {expected!r}, but got {actual!r}")


async def keys(client):
    await client.put(b"fruit/apple", b"red")
    await client.put(b"fruit/pear", b"\x00\xff")
    put = await client.put(b"fruit/apple", b"green", prev_kv=True)
    expect(put.prev_kv.value, b"red")
    apple = await client.get(b"fruit/apple")
    expect((apple.value, apple.create_revision, apple.mod_revision, apple.version), (b"green", 2, 4, 2))
    fruit = await client.get_prefix(b"fruit/", sort_order="descend")
    expect([pair.value for pair in fruit], [b"\x00\xff", b"green"])
    expect((await client.delete_prefix(b"fruit/")).deleted, 2)
    expect(await client.get(b"fruit/apple"), None)


async def transactions(client):
    txn = client.transactions

    async def create(value):
        return await client.transaction([txn.version(b"owner") == 0], [txn.put(b"owner", value)], [txn.get(b"owner")])

    succeeded, _ = await create(b"ada")
    expect(succeeded, True)
    succeeded, responses = await create(b"bob")
    expect(succeeded, False)
    expect([value for value, _ in responses[0]], [b"ada"])
    expect(await client.replace(b"owner", b"bob", b"eve"), False)
    expect(await client.replace(b"owner", b"ada", b"eve"), True)
    expect((await client.get(b"owner")).value, b"eve")


async def watches(client):
    first = await client.put(b"news/a", b"old")
    watch = await client.watch_prefix(b"news/", start_revision=first.header.revision, prev_kv=True)
    await client.put(b"news/a", b"new")
    await client.put(b"other", b"unseen")
    await client.delete(b"news/a")
    events = aiter(watch)
    seen = [await anext(events) for _ in range(3)]
    expect([(event.kind, event.kv.value) for event in seen], [("PUT", b"old"), ("PUT", b"new"), ("DELETE", b"")])
    expect([event.prev_kv.value for event in seen[1:]], [b"old", b"new"])
    await watch.cancel()


async def leases(client):
    lease = await client.lease(600)
    await client.put(b"session", b"open", lease=lease)
    expect((await lease.refresh()).TTL, 600)
    expect(list(await lease.keys()), [b"session"])
    await lease.revoke()
    expect(await client.get(b"session"), None)

    put = await client.put(b"session", b"brief", lease=await client.lease(3))
    expiry = await client.watch_once(b"session", start_revision=put.header.revision + 1)
    expect(expiry.kind, "DELETE")


async def locks(client):
    first = client.lock(b"door")
    second = client.lock(b"door")
    expect(await first.acquire(), True)
    expect(await second.acquire(timeout=0), False)
    waiting = asyncio.create_task(second.acquire(timeout=None))
    expect(await first.release(), True)
    expect(await waiting, True)
    expect(await second.is_acquired(), True)


async def main():
    url = urlsplit(sys.argv[1])
    async with aetcd.Client(url.hostname, url.port) as client:
        for part in [keys, transactions, watches, leases, locks]:
            await part(client)
            print(f"passed: {part.__name__}", flush=True)


asyncio.run(main())
