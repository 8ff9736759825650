import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import org.tikv.common.BytePairWrapper;
import org.tikv.common.ByteWrapper;
import org.tikv.common.TiConfiguration.ApiVersion;
import org.tikv.common.TiConfiguration;
import org.tikv.common.TiSession;
import org.tikv.common.util.BackOffer;
import org.tikv.common.util.ConcreteBackOffer;
import org.tikv.raw.RawKVClient;
import org.tikv.shade.com.google.protobuf.ByteString;
import org.tikv.txn.KVClient;
import org.tikv.txn.TwoPhaseCommitter;

/** Runs the commands of tests/ecosystem/tests/other_clients.rs with the upstream Java client. */
public class Walk {
  /** The default of 2 s per call is too short if regions split during a batch on a busy machine. */
  private static final int TIMEOUT_MS = 60_000;

  private static TiSession connect(String pd, String api) {
    TiConfiguration configuration = TiConfiguration.createRawDefault(pd);
    configuration.setApiVersion(api.equals("v2") ? ApiVersion.V2 : ApiVersion.V1);
    configuration.setRawKVBatchWriteTimeoutInMS(TIMEOUT_MS);
    configuration.setRawKVScanTimeoutInMS(TIMEOUT_MS);
    return TiSession.create(configuration);
  }

  private static int count(RawKVClient client) {
    return client.scan(ByteString.EMPTY, ByteString.EMPTY).size();
  }

  private static String read(KVClient client, String key, long at) {
    return client.get(ByteString.copyFromUtf8(key), at).toStringUtf8();
  }

  /** Writes two keys with 2PC, and returns their values before and after the commit. */
  private static String transact(String pd, String api) throws Exception {
    TiConfiguration configuration = TiConfiguration.createDefault(pd);
    configuration.setApiVersion(api.equals("v2") ? ApiVersion.V2 : ApiVersion.V1);
    byte[] ada = "ada".getBytes(), bob = "bob".getBytes();
    int backoffMs = 5000;
    try (TiSession session = TiSession.create(configuration);
        KVClient client = session.createKVClient()) {
      long start = session.getTimestamp().getVersion();
      try (TwoPhaseCommitter committer = new TwoPhaseCommitter(session, start)) {
        BackOffer backOffer = ConcreteBackOffer.newCustomBackOff(backoffMs);
        committer.prewritePrimaryKey(backOffer, ada, "1".getBytes());
        BytePairWrapper other = new BytePairWrapper(bob, "2".getBytes());
        committer.prewriteSecondaryKeys(ada, List.of(other).iterator(), backoffMs);
        long commit = session.getTimestamp().getVersion();
        committer.commitPrimaryKey(backOffer, ada, commit);
        committer.commitSecondaryKeys(List.of(new ByteWrapper(bob)).iterator(), commit, backoffMs);
      }
      long now = session.getTimestamp().getVersion();
      return String.format(
          "{\"before\":\"%s%s\",\"after\":\"%s%s\"}",
          read(client, "ada", start),
          read(client, "bob", start),
          read(client, "ada", now),
          read(client, "bob", now));
    }
  }

  public static void main(String[] arguments) throws Exception {
    String pd = arguments[0], api = arguments[1];
    BufferedReader steps = new BufferedReader(new InputStreamReader(System.in));
    try (TiSession first = connect(pd, api)) {
      RawKVClient client = first.createRawClient();
      for (String step; (step = steps.readLine()) != null; ) {
        String[] words = step.split(" ");
        String answer = "{}";
        switch (words[0]) {
          case "put":
            Map<ByteString, ByteString> pairs = new HashMap<>();
            for (int number = 0; number < Integer.parseInt(words[1]); number++) {
              String key = String.format("user%08d", number);
              pairs.put(ByteString.copyFromUtf8(key), ByteString.copyFromUtf8("value " + number));
            }
            client.batchPut(pairs);
            break;
          case "count":
            try (TiSession fresh = connect(pd, api)) {
              RawKVClient other = fresh.createRawClient();
              answer =
                  String.format(
                      "{\"first\":%d,\"fresh\":%d,\"cached\":%d}",
                      count(client), count(other), count(other));
            }
            break;
          case "cut":
            first.splitRegionAndScatter(List.of(words[1].getBytes(), words[2].getBytes()));
            break;
          case "delete":
            client.deleteRange(
                ByteString.copyFromUtf8(words[1]), ByteString.copyFromUtf8(words[2]));
            break;
          case "transact":
            answer = transact(pd, api);
            break;
          default:
            throw new IllegalArgumentException(step);
        }
        System.out.println(answer);
      }
    }
  }
}
