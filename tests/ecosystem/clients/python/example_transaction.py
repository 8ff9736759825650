"""The manual's Python example of a transaction. Its argument is a PD address."""

# ANCHOR: example
import os
import sys

from tikv_client import TransactionClient

client = TransactionClient.connect([sys.argv[1]])
transaction = client.begin()
transaction.put(b"ada", b"9")
transaction.put(b"bob", b"1")
transaction.commit()
# Skip the interpreter's shutdown, during which this client's threads can crash the process.
os._exit(0)
# ANCHOR_END: example
