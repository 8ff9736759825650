"""The Python example of the manual. Its argument is a PD address."""

# ANCHOR: example
import sys

import tikv

client = tikv.RawClient([sys.argv[1]])
client.put(b"greeting", b"hello from Python")
print(client.get(b"greeting").decode())
# ANCHOR_END: example
