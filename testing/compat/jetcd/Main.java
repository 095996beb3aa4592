import io.etcd.jetcd.ByteSequence;
import io.etcd.jetcd.Client;
import io.etcd.jetcd.Watch;
import io.etcd.jetcd.op.Cmp;
import io.etcd.jetcd.op.CmpTarget;
import io.etcd.jetcd.op.Op;
import io.etcd.jetcd.options.DeleteOption;
import io.etcd.jetcd.options.GetOption;
import io.etcd.jetcd.options.PutOption;
import io.etcd.jetcd.options.WatchOption;
import io.etcd.jetcd.watch.WatchEvent;
import java.nio.charset.StandardCharsets;
import java.util.UUID;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.TimeUnit;

/** jetcd, the client for Java: keys, transactions, watches, leases, locks and elections. */
public class Main {
  private static final String PREFIX = "jetcd-" + UUID.randomUUID() + "/";

  public static void main(String[] args) throws Exception {
    try (Client client = Client.builder().endpoints(args[0].split(",")).build()) {
      keys(client);
      watch(client);
      leases(client);
      locks(client);
      elections(client);
      get(client.getKVClient().delete(bytes(PREFIX), DeleteOption.builder().isPrefix(true).build()));
    }
    System.out.println("keys, transactions, watches, leases, locks and elections");
    System.exit(0);
  }

  private static void keys(Client client) throws Exception {
    var kv = client.getKVClient();
    get(kv.put(key("a"), bytes("1")));
    get(kv.put(key("b"), bytes("2")));
    var all = get(kv.get(bytes(PREFIX), GetOption.builder().isPrefix(true).withLimit(1).build()));
    check(all.getCount() == 2 && all.isMore() && all.getKvs().get(0).getValue().equals(bytes("1")), all);
    var swap = kv.txn().If(new Cmp(key("a"), Cmp.Op.EQUAL, CmpTarget.value(bytes("1"))))
        .Then(Op.put(key("a"), bytes("3"), PutOption.DEFAULT), Op.get(key("a"), GetOption.DEFAULT))
        .Else(Op.get(key("a"), GetOption.DEFAULT)).commit();
    check(get(swap).isSucceeded(), "the comparison failed");
  }

  private static void watch(Client client) throws Exception {
    BlockingQueue<WatchEvent> events = new LinkedBlockingQueue<>();
    var kv = client.getKVClient();
    long revision = get(kv.put(key("watched"), bytes("1"))).getHeader().getRevision();
    var option = WatchOption.builder().withRevision(revision).withPrevKV(true).build();
    var listener = Watch.listener(response -> events.addAll(response.getEvents()));
    try (Watch.Watcher watcher = client.getWatchClient().watch(key("watched"), option, listener)) {
      get(kv.delete(key("watched")));
      check(next(events).getEventType() == WatchEvent.EventType.PUT, "expected a put");
      WatchEvent deletion = next(events);
      check(deletion.getEventType() == WatchEvent.EventType.DELETE, deletion);
      check(deletion.getPrevKV().getValue().equals(bytes("1")), deletion);
    }
  }

  private static void leases(Client client) throws Exception {
    var leases = client.getLeaseClient();
    long id = get(leases.grant(60)).getID();
    get(client.getKVClient().put(key("leased"), bytes("x"), PutOption.builder().withLeaseId(id).build()));
    check(get(leases.keepAliveOnce(id)).getTTL() == 60, "expected the granted TTL");
    get(leases.revoke(id));
    check(get(client.getKVClient().get(key("leased"))).getCount() == 0, "the key outlives its lease");
  }

  private static void locks(Client client) throws Exception {
    var locks = client.getLockClient();
    long first = get(client.getLeaseClient().grant(60)).getID();
    long second = get(client.getLeaseClient().grant(60)).getID();
    ByteSequence held = get(locks.lock(key("lock"), first)).getKey();
    var waiting = locks.lock(key("lock"), second);
    check(!waiting.isDone(), "two clients hold one lock");
    get(locks.unlock(held));
    get(waiting);
  }

  private static void elections(Client client) throws Exception {
    var elections = client.getElectionClient();
    long lease = get(client.getLeaseClient().grant(60)).getID();
    var leader = get(elections.campaign(key("election"), lease, bytes("me"))).getLeader();
    check(get(elections.leader(key("election"))).getKv().getValue().equals(bytes("me")), "another leader");
    get(elections.resign(leader));
  }

  private static WatchEvent next(BlockingQueue<WatchEvent> events) throws InterruptedException {
    WatchEvent event = events.poll(20, TimeUnit.SECONDS);
    check(event != null, "no event within 20 s");
    return event;
  }

  private static <T> T get(CompletableFuture<T> future) throws Exception {
    return future.get(20, TimeUnit.SECONDS);
  }

  private static void check(boolean holds, Object problem) {
    if (!holds) {
      throw new AssertionError(problem);
    }
  }

  private static ByteSequence key(String name) {
    return bytes(PREFIX + name);
  }

  private static ByteSequence bytes(String text) {
    return ByteSequence.from(text, StandardCharsets.UTF_8);
  }
}
