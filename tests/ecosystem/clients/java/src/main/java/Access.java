// Runs the Java client's operations under a key prefix, and prints "ok" or the error for each.
// Its arguments are the PD addresses, the CA, a certificate, its key, and the prefix.

import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.function.BooleanSupplier;
import org.tikv.common.TiConfiguration;
import org.tikv.common.TiSession;
import org.tikv.raw.RawKVClient;
import org.tikv.shade.com.google.protobuf.ByteString;

public class Access {
  public static void main(String[] args) throws Exception {
    TiConfiguration configuration = TiConfiguration.createRawDefault(args[0]);
    configuration.setApiVersion(TiConfiguration.ApiVersion.V2);
    configuration.setTlsEnable(true);
    configuration.setTrustCertCollectionFile(args[1]);
    configuration.setKeyCertChainFile(args[2]);
    configuration.setKeyFile(args[3]);
    configuration.setWarmUpEnable(false);
    configuration.setTimeout(10_000);
    configuration.setRawKVReadTimeoutInMS(20_000);
    configuration.setRawKVWriteTimeoutInMS(20_000);
    configuration.setRawKVBatchReadTimeoutInMS(20_000);
    configuration.setRawKVBatchWriteTimeoutInMS(20_000);
    ByteString key = ByteString.copyFromUtf8(args[4] + "key");
    ByteString fresh = ByteString.copyFromUtf8(args[4] + "new");
    ByteString end = ByteString.copyFromUtf8(args[4] + "z");

    RawKVClient client = TiSession.create(configuration).createRawClient();
    read("get", () -> client.get(key).isPresent());
    read("batch", () -> client.batchGet(new ArrayList<>(List.of(key))).stream().anyMatch(pair -> pair.getKey().equals(key)));
    read("scan", () -> client.scan(key, end, 1).stream().anyMatch(pair -> pair.getKey().equals(key)));
    write("put", () -> client.put(fresh, key));
    write("batch", () -> client.batchPut(Map.of(fresh, key)));
    write("delete", () -> client.delete(fresh));
    System.exit(0);
  }

  private static void read(String name, BooleanSupplier isFound) {
    report("read " + name, isFound);
  }

  private static void write(String name, Runnable operation) {
    report(
        "write " + name,
        () -> {
          operation.run();
          return true;
        });
  }

  private static void report(String name, BooleanSupplier operation) {
    StringBuilder result = new StringBuilder();
    try {
      result.append(operation.getAsBoolean() ? "ok" : "missing");
    } catch (RuntimeException failure) {
      for (Throwable cause = failure; cause != null; cause = cause.getCause()) {
        result.append(cause.toString().replace('\n', ' ')).append("; ");
      }
    }
    System.out.println(name + "\t" + result);
  }
}
