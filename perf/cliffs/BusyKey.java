import io.lettuce.core.Range;
import io.lettuce.core.RedisClient;
import io.lettuce.core.RedisFuture;
import io.lettuce.core.api.async.RedisAsyncCommands;
import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.locks.LockSupport;
import java.util.function.DoubleSupplier;

/** One process of a service, on one connection of Lettuce. busy_key.py describes its input and output. */
public final class BusyKey {
  private static final long WINDOW_S = 600;
  private static final long PID = ProcessHandle.current().pid();

  private static CompletableFuture<Void> all(RedisFuture<?>... replies) {
    return CompletableFuture.allOf(Arrays.stream(replies).map(RedisFuture::toCompletableFuture).toArray(CompletableFuture[]::new));
  }

  /** Only one thread sends, so no other command gets between MULTI and EXEC. */
  private static CompletableFuture<Void> limit(RedisAsyncCommands<String, String> redis, String workload, String key, String member) {
    long now = System.currentTimeMillis();
    return switch (workload) {
      case "transaction" -> all(redis.multi(), redis.incr(key), redis.expire(key, WINDOW_S), redis.exec());
      case "get-expire" -> all(redis.get(key), redis.expire(key, WINDOW_S));
      case "incr-pttl" -> all(redis.incr(key), redis.pttl(key));
      case "sliding-window" -> all(
          redis.zremrangebyscore(key, Range.create(0L, now - WINDOW_S * 1000)),
          redis.zadd(key, (double) now, member),
          redis.zcard(key),
          redis.expire(key, WINDOW_S));
      default -> throw new IllegalArgumentException(workload);
    };
  }

  private static CompletableFuture<Void> read(RedisAsyncCommands<String, String> redis, String key) {
    return redis.get(key).toCompletableFuture().thenAccept(value -> {
      if (!key.equals(value)) {
        throw new IllegalStateException(key + " has a wrong value");
      }
    });
  }

  private static List<List<Double>> run(RedisAsyncCommands<String, String> redis, String workload, String[] arrivals) {
    long began = System.nanoTime();
    DoubleSupplier now = () -> (System.nanoTime() - began) / 1e6;
    List<CompletableFuture<List<Double>>> times = new ArrayList<>();
    for (String arrival : arrivals) {
      String[] dueAndKey = arrival.split(",");
      String key = dueAndKey[1];
      LockSupport.parkNanos((long) ((Double.parseDouble(dueAndKey[0]) - now.getAsDouble()) * 1e6));
      double sent = now.getAsDouble();
      var reply = key.startsWith("other:") ? read(redis, key) : limit(redis, workload, key, PID + ":" + times.size());
      times.add(reply.thenApply(done -> List.of(sent, now.getAsDouble())));
    }
    return times.stream().map(CompletableFuture::join).toList();
  }

  public static void main(String[] arguments) throws Exception {
    Map<String, RedisAsyncCommands<String, String>> connections = new HashMap<>();
    BufferedReader input = new BufferedReader(new InputStreamReader(System.in));
    for (String line; (line = input.readLine()) != null; ) {
      String[] words = line.split(" ", 3);
      var redis = connections.computeIfAbsent(words[0], address -> RedisClient.create("redis://" + address).connect().async());
      redis.ping().get();
      System.out.println(run(redis, words[1], words[2].split(" ")));
    }
  }
}
