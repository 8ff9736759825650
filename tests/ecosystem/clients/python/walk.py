"""Runs the commands of tests/ecosystem/tests/other_clients.rs with an upstream Python client."""

import json
import sys

PAGE = 1000
PD = sys.argv[1].split(",")


def paged(scan_keys):
    """Returns all keys, scanning one page at a time."""
    found, start = [], b""
    while True:
        keys = scan_keys(start, b"v", PAGE)
        found += keys
        if len(keys) < PAGE:
            return found
        start = keys[-1] + b"\0"


class Pure:
    """tikv-python."""

    def __init__(self):
        import tikv

        self.client = tikv.RawClient(PD)

    def put(self, pairs):
        self.client.put_many(pairs)

    def keys(self):
        return list(self.client.scan_keys())

    def delete(self, start, end):
        self.client.delete_range(start, end)


class Transactional:
    """tikv-client."""

    def __init__(self):
        import tikv_client

        self.client = tikv_client.TransactionClient.connect(PD)

    def put(self, pairs):
        # Use many small transactions, so that regions split between them.
        for at in range(0, len(pairs), 20):
            transaction = self.client.begin()
            for key, value in pairs[at : at + 20]:
                transaction.put(key, value)
            transaction.commit()

    def keys(self):
        return paged(self.client.snapshot(self.client.current_timestamp(), False).scan_keys)

    def delete(self, start, end):
        transaction = self.client.begin()
        for key in self.keys():
            if start <= key < end:
                transaction.delete(key)
        transaction.commit()


connect = {"raw": Pure, "transactions": Transactional}[sys.argv[2]]
first = connect()
for step in sys.stdin:
    verb, *words = step.split()
    answer = {}
    if verb == "put":
        first.put([(b"user%08d" % number, b"value %d" % number) for number in range(int(words[0]))])
    elif verb == "count":
        fresh = connect()
        answer = {"first": len(first.keys()), "fresh": len(fresh.keys()), "cached": len(fresh.keys())}
    elif verb == "delete":
        first.delete(words[0].encode(), words[1].encode())
    print(json.dumps(answer), flush=True)
