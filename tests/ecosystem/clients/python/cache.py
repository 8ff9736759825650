"""Keeps a copy of the raw keys under config/. Its arguments are the addresses of stores."""

# ANCHOR: example
import itertools
import sys
import time

import grpc
from watchpb_pb2 import Event, WatchRequest
from watchpb_pb2_grpc import WatchStub

cache: dict[bytes, bytes] = {}
request = WatchRequest(prefix=b"config/", snapshot=True)


def apply(event: Event) -> None:
    if event.kind == Event.PUT:
        cache[event.key] = event.value
    elif event.kind == Event.DELETE:
        cache.pop(event.key, None)
    elif event.kind in (Event.DELETE_RANGE, Event.RESET):
        for key in list(cache):
            if event.key <= key and (not event.end or key < event.end):
                del cache[key]


def follow(store: str) -> None:
    # Keepalive pings detect a store that has lost power.
    with grpc.insecure_channel(store, [("grpc.keepalive_time_ms", 10_000)]) as channel:
        for response in WatchStub(channel).Watch(request):
            for event in response.events:
                apply(event)
            if response.cursor:
                request.cursor = response.cursor
                pairs = map(b"=".join, sorted(cache.items()))
                print(b" ".join(pairs).decode(errors="replace"), flush=True)


for address in itertools.cycle(sys.argv[1:]):
    try:
        follow(address)
    except grpc.RpcError as error:
        if error.code() != grpc.StatusCode.UNAVAILABLE:
            raise
        time.sleep(1)
# ANCHOR_END: example
