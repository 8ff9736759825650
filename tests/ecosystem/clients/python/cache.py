"""Keeps a copy of the raw keys under config/. Its arguments are the addresses of stores."""

# ANCHOR: example
import itertools
import sys
import time

import grpc
from watchpb_pb2 import Event, WatchRequest
from watchpb_pb2_grpc import WatchStub

OPTIONS = [
    # A value may exceed gRPC's default of 4 MiB.
    ("grpc.max_receive_message_length", -1),
    # These detect a store that hangs or has lost power, during the call and before it.
    ("grpc.keepalive_time_ms", 10_000),
    ("grpc.keepalive_timeout_ms", 5_000),
    ("grpc.http2.ping_timeout_ms", 5_000),
    ("grpc.http2.max_pings_without_data", 0),
    ("grpc.min_reconnect_backoff_ms", 5_000),
]

cache: dict[bytes, Event] = {}
request = WatchRequest(prefix=b"config/", snapshot=True)


def apply(event: Event) -> None:
    if event.kind == Event.PUT:
        cache[event.key] = event
    elif event.kind == Event.DELETE:
        cache.pop(event.key, None)
    elif event.kind in (Event.DELETE_RANGE, Event.RESET):
        for key in list(cache):
            if event.key <= key and (not event.end or key < event.end):
                del cache[key]


def show() -> None:
    # Expiring is not an event, so the cache checks the time itself.
    for key, put in list(cache.items()):
        if 0 < put.expires_ms <= time.time() * 1000:
            del cache[key]
    pairs = (key + b"=" + cache[key].value for key in sorted(cache))
    print(b" ".join(pairs).decode(errors="replace"), flush=True)


def follow(store: str) -> None:
    with grpc.insecure_channel(store, OPTIONS) as channel:
        for response in WatchStub(channel).Watch(request):
            for event in response.events:
                apply(event)
            if response.resume_point:
                request.resume_point = response.resume_point
            if response.cursor:
                request.cursor = response.cursor
                show()


for address in itertools.cycle(sys.argv[1:]):
    try:
        follow(address)
    except grpc.RpcError as error:
        if error.code() != grpc.StatusCode.UNAVAILABLE:
            raise
        time.sleep(1)
# ANCHOR_END: example
