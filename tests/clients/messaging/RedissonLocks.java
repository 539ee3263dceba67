import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicInteger;
import org.redisson.Redisson;
import org.redisson.api.RLock;
import org.redisson.api.RedissonClient;
import org.redisson.config.Config;

/** One client on each node takes the same lock. Its lease is so long that only a message can wake a waiter. */
public final class RedissonLocks {
  private static final int LEASE_MINUTES = 30;

  private RedissonLocks() {}

  private static RedissonClient connect(String url) {
    Config config = new Config();
    config.useSingleServer().setAddress(url).setTimeout(60_000).setConnectionMinimumIdleSize(2);
    return Redisson.create(config);
  }

  private static void wakesAWaiter(RedissonClient holder, RedissonClient waiter) throws Exception {
    RLock lock = holder.getLock("handed");
    lock.lock(LEASE_MINUTES, TimeUnit.MINUTES);
    var taken = waiter.getLock("handed").lockAsync(LEASE_MINUTES, TimeUnit.MINUTES).toCompletableFuture();
    while (holder.getTopic("redisson_lock__channel:{handed}").countSubscribers() == 0 && !taken.isDone()) {
      Thread.sleep(10);
    }
    if (taken.isDone()) {
      throw new AssertionError("the waiter did not wait: " + taken.get());
    }
    lock.unlock();
    taken.get();
  }

  private static void excludes(List<RedissonClient> clients) {
    AtomicInteger holders = new AtomicInteger();
    List<CompletableFuture<Void>> threads = new ArrayList<>();
    for (RedissonClient client : clients) {
      Runnable contend = () -> {
        RLock lock = client.getLock("contended");
        for (int round = 0; round < 50; round++) {
          lock.lock(LEASE_MINUTES, TimeUnit.MINUTES);
          holders.incrementAndGet();
          client.getAtomicLong("rounds").incrementAndGet();
          if (holders.getAndDecrement() != 1) {
            throw new AssertionError("two clients hold the lock");
          }
          lock.unlock();
        }
      };
      threads.add(CompletableFuture.runAsync(contend, task -> new Thread(task).start()));
    }
    threads.forEach(CompletableFuture::join);
  }

  public static void main(String[] urls) {
    try {
      List<RedissonClient> clients = Arrays.stream(urls).map(RedissonLocks::connect).toList();
      wakesAWaiter(clients.get(0), clients.get(1));
      excludes(clients);
      System.exit(0);
    } catch (Throwable failure) {
      failure.printStackTrace();
      System.exit(1);
    }
  }
}
