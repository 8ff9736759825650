// The Java example of the manual. Its argument is a PD address.

// ANCHOR: example
import org.tikv.common.TiConfiguration;
import org.tikv.common.TiSession;
import org.tikv.raw.RawKVClient;
import org.tikv.shade.com.google.protobuf.ByteString;

public class Example {
  public static void main(String[] args) throws Exception {
    TiConfiguration configuration = TiConfiguration.createRawDefault(args[0]);
    // API V2 holds the same keys that the yadkv CLI uses.
    configuration.setApiVersion(TiConfiguration.ApiVersion.V2);
    // The default timeouts are too short to outlast a leader election.
    configuration.setTimeout(2_000);
    configuration.setRawKVReadTimeoutInMS(20_000);
    configuration.setRawKVWriteTimeoutInMS(20_000);

    try (TiSession session = TiSession.create(configuration);
        RawKVClient client = session.createRawClient()) {
      ByteString key = ByteString.copyFromUtf8("greeting");
      client.put(key, ByteString.copyFromUtf8("hello from Java"));
      System.out.println(client.get(key).orElseThrow().toStringUtf8());
    }
  }
}
// ANCHOR_END: example
