import static java.nio.charset.StandardCharsets.UTF_8;

import io.etcd.jetcd.ByteSequence;
import io.etcd.jetcd.Client;
import io.etcd.jetcd.Election;
import io.etcd.jetcd.KV;
import io.etcd.jetcd.KeyValue;
import io.etcd.jetcd.Lease;
import io.etcd.jetcd.Lock;
import io.etcd.jetcd.Watch;
import io.etcd.jetcd.election.LeaderResponse;
import io.etcd.jetcd.kv.TxnResponse;
import io.etcd.jetcd.op.Cmp;
import io.etcd.jetcd.op.CmpTarget;
import io.etcd.jetcd.op.Op;
import io.etcd.jetcd.options.DeleteOption;
import io.etcd.jetcd.options.GetOption;
import io.etcd.jetcd.options.LeaseOption;
import io.etcd.jetcd.options.PutOption;
import io.etcd.jetcd.options.WatchOption;
import io.etcd.jetcd.watch.WatchEvent;
import java.util.List;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.LinkedBlockingQueue;

/** Checks an empty etcd with jetcd. Usage: java Check URL */
public final class Check {
  private static final GetOption PREFIX = GetOption.builder().isPrefix(true).build();

  private final Client client;
  private final KV kv;
  private final Lease leases;

  private Check(Client client) {
    this.client = client;
    this.kv = client.getKVClient();
    this.leases = client.getLeaseClient();
  }

  public static void main(String[] args) throws Exception {
    try (Client client = Client.builder().endpoints(args[0]).build()) {
      Check check = new Check(client);
      check.keys();
      check.transactions();
      check.watches();
      check.leases();
      check.locks();
      check.elections();
    }
  }

  private void keys() throws Exception {
    kv.put(bytes("fruit/apple"), bytes("red")).get();
    kv.put(bytes("fruit/pear"), bytes("yellow")).get();
    var put = kv.put(bytes("fruit/apple"), bytes("green"), PutOption.builder().withPrevKV().build()).get();
    expect(text(put.getPrevKv()), "red");
    KeyValue apple = kv.get(bytes("fruit/apple")).get().getKvs().get(0);
    expect(List.of(apple.getCreateRevision(), apple.getModRevision(), apple.getVersion()), List.of(2L, 4L, 2L));
    var page = kv.get(bytes("fruit/"), GetOption.builder().isPrefix(true).withLimit(1).build()).get();
    expect(List.of(text(page.getKvs().get(0)), page.isMore(), page.getCount()), List.of("green", true, 2L));
    expect(kv.delete(bytes("fruit/"), DeleteOption.builder().isPrefix(true).build()).get().getDeleted(), 2L);
    expect(count("fruit/"), 0L);
    System.out.println("passed: keys");
  }

  private void transactions() throws Exception {
    expect(createOwner("ada").isSucceeded(), true);
    TxnResponse refused = createOwner("bob");
    expect(refused.isSucceeded(), false);
    expect(text(refused.getGetResponses().get(0).getKvs().get(0)), "ada");
    System.out.println("passed: transactions");
  }

  private TxnResponse createOwner(String name) throws Exception {
    ByteSequence key = bytes("owner");
    return kv.txn()
        .If(new Cmp(key, Cmp.Op.EQUAL, CmpTarget.version(0)))
        .Then(Op.put(key, bytes(name), PutOption.DEFAULT))
        .Else(Op.get(key, GetOption.DEFAULT))
        .commit()
        .get();
  }

  private void watches() throws Exception {
    long revision = kv.put(bytes("news/a"), bytes("old")).get().getHeader().getRevision();
    BlockingQueue<String> events = new LinkedBlockingQueue<>();
    try (Watch.Watcher watcher = watch("news/", revision, events)) {
      kv.put(bytes("news/a"), bytes("new")).get();
      kv.put(bytes("other"), bytes("unseen")).get();
      kv.delete(bytes("news/a")).get();
      expect(List.of(events.take(), events.take(), events.take()), List.of("PUT [] [old]", "PUT [old] [new]", "DELETE [new] []"));
    }
    System.out.println("passed: watches");
  }

  /** Adds each event of a prefix to the queue, as its type, previous value and value. */
  private Watch.Watcher watch(String prefix, long revision, BlockingQueue<String> events) {
    WatchOption options = WatchOption.builder().isPrefix(true).withRevision(revision).withPrevKV(true).build();
    return client.getWatchClient().watch(bytes(prefix), options, response -> {
      for (WatchEvent event : response.getEvents()) {
        events.add(event.getEventType() + " [" + text(event.getPrevKV()) + "] [" + text(event.getKeyValue()) + "]");
      }
    });
  }

  private void leases() throws Exception {
    long lease = grant(600);
    kv.put(bytes("session"), bytes("open"), PutOption.builder().withLeaseId(lease).build()).get();
    expect(leases.keepAliveOnce(lease).get().getTTL(), 600L);
    expect(leases.timeToLive(lease, LeaseOption.builder().withAttachedKeys().build()).get().getKeys(), List.of(bytes("session")));
    leases.revoke(lease).get();
    expect(count("session"), 0L);

    var put = kv.put(bytes("session"), bytes("brief"), PutOption.builder().withLeaseId(grant(3)).build()).get();
    BlockingQueue<String> events = new LinkedBlockingQueue<>();
    try (Watch.Watcher watcher = watch("session", put.getHeader().getRevision() + 1, events)) {
      expect(events.take(), "DELETE [brief] []");
    }
    System.out.println("passed: leases");
  }

  private void locks() throws Exception {
    Lock locks = client.getLockClient();
    ByteSequence first = locks.lock(bytes("door"), grant(600)).get().getKey();
    var second = locks.lock(bytes("door"), grant(600));
    waitForContenders("door/", 2);
    expect(second.isDone(), false);
    locks.unlock(first).get();
    expect(second.get().getKey(), kv.get(bytes("door/"), PREFIX).get().getKvs().get(0).getKey());
    System.out.println("passed: locks");
  }

  private void elections() throws Exception {
    Election elections = client.getElectionClient();
    ByteSequence mayor = bytes("mayor");
    var ada = elections.campaign(mayor, grant(600), bytes("ada")).get().getLeader();
    BlockingQueue<String> observed = new LinkedBlockingQueue<>();
    elections.observe(mayor, new Election.Listener() {
      public void onNext(LeaderResponse response) {
        observed.add(text(response.getKv()));
      }

      public void onError(Throwable error) {
        observed.add(error.toString());
      }

      public void onCompleted() {
        observed.add("the stream has ended");
      }
    });
    expect(observed.take(), "ada");
    var bob = elections.campaign(mayor, grant(600), bytes("bob"));
    waitForContenders("mayor/", 2);
    elections.proclaim(ada, bytes("ada again")).get();
    expect(observed.take(), "ada again");
    expect(bob.isDone(), false);
    elections.resign(ada).get();
    bob.get();
    expect(observed.take(), "bob");
    expect(text(elections.leader(mayor).get().getKv()), "bob");
    System.out.println("passed: elections");
  }

  private void waitForContenders(String prefix, long contenders) throws Exception {
    while (count(prefix) < contenders) {
      Thread.sleep(10);
    }
  }

  private long count(String prefix) throws Exception {
    return kv.get(bytes(prefix), PREFIX).get().getCount();
  }

  private long grant(long seconds) throws Exception {
    return leases.grant(seconds).get().getID();
  }

  private static ByteSequence bytes(String text) {
    return ByteSequence.from(text, UTF_8);
  }

  private static String text(KeyValue pair) {
    return pair.getValue().toString(UTF_8);
  }

  private static void expect(Object actual, Object expected) {
    if (!actual.equals(expected)) {
      throw new AssertionError("expected " + expected + ", but got " + actual);
    }
  }
}
