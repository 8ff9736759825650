import com.google.protobuf.ByteString;
import io.grpc.ManagedChannel;
import io.grpc.ManagedChannelBuilder;
import io.grpc.Status;
import io.grpc.StatusRuntimeException;
import java.util.SortedMap;
import java.util.StringJoiner;
import java.util.TreeMap;
import java.util.concurrent.TimeUnit;
import watchpb.Event;
import watchpb.WatchGrpc;
import watchpb.WatchRequest;
import watchpb.WatchResponse;

/** Keeps a copy of the raw keys under config/. Its arguments are the addresses of stores. */
public final class Cache {
    private final SortedMap<ByteString, Event> cache =
            new TreeMap<>(ByteString.unsignedLexicographicalComparator());
    private final WatchRequest.Builder request =
            WatchRequest.newBuilder().setPrefix(ByteString.copyFromUtf8("config/")).setSnapshot(true);

    public static void main(String[] stores) throws InterruptedException {
        Cache cache = new Cache();
        for (int next = 0; ; next = (next + 1) % stores.length) {
            cache.follow(stores[next]);
            Thread.sleep(1000);
        }
    }

    /** Updates the cache and the request's position until the store is unavailable. */
    private void follow(String store) {
        ManagedChannel channel =
                ManagedChannelBuilder.forTarget(store)
                        .usePlaintext()
                        // A value may exceed gRPC's default of 4 MiB.
                        .maxInboundMessageSize(Integer.MAX_VALUE)
                        // These detect a store that hangs or has lost power, during the call and before it.
                        .keepAliveTime(10, TimeUnit.SECONDS)
                        .keepAliveTimeout(5, TimeUnit.SECONDS)
                        .keepAliveWithoutCalls(true)
                        .build();
        try {
            WatchGrpc.newBlockingStub(channel).watch(request.build()).forEachRemaining(this::receive);
        } catch (StatusRuntimeException error) {
            if (error.getStatus().getCode() != Status.Code.UNAVAILABLE) {
                throw error;
            }
        } finally {
            channel.shutdownNow();
        }
    }

    private void receive(WatchResponse response) {
        response.getEventsList().forEach(this::apply);
        if (!response.getResumePoint().isEmpty()) {
            request.setResumePoint(response.getResumePoint());
        }
        if (!response.getCursor().isEmpty()) {
            request.setCursor(response.getCursor());
            show();
        }
    }

    private void show() {
        // Expiring is not an event, so the cache checks the time itself.
        long now = System.currentTimeMillis();
        cache.values().removeIf(put -> put.getExpiresMs() != 0 && put.getExpiresMs() <= now);
        StringJoiner pairs = new StringJoiner(" ");
        cache.forEach((key, put) -> pairs.add(key.toStringUtf8() + "=" + put.getValue().toStringUtf8()));
        System.out.println(pairs);
    }

    private void apply(Event event) {
        ByteString key = event.getKey();
        ByteString end = event.getEnd();
        switch (event.getKind()) {
            case PUT -> cache.put(key, event);
            case DELETE -> cache.remove(key);
            case DELETE_RANGE, RESET -> (end.isEmpty() ? cache.tailMap(key) : cache.subMap(key, end)).clear();
            default -> throw new IllegalStateException("unknown event: generate the stubs again");
        }
    }
}
