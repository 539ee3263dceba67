import java.time.Duration;
import org.redisson.Redisson;
import org.redisson.api.RLocalCachedMap;
import org.redisson.api.RedissonClient;
import org.redisson.api.options.LocalCachedMapOptions;
import org.redisson.api.options.LocalCachedMapOptions.ExpirationEventPolicy;
import org.redisson.config.Config;

/** Maps with a local cache drop it when they expire, by either kind of channel. Arguments: single or cluster, and a URL. */
public final class RedissonLocalMap {
  private RedissonLocalMap() {}

  private static void dropsAnExpiredMap(RedissonClient client, String name, ExpirationEventPolicy policy) throws InterruptedException {
    RLocalCachedMap<String, String> map =
        client.getLocalCachedMap(LocalCachedMapOptions.<String, String>name(name).expirationEventPolicy(policy));
    map.put("key", "value");
    if (!map.getCachedMap().containsKey("key")) {
      throw new AssertionError("nothing is cached");
    }
    map.expire(Duration.ofMillis(300));
    while (!map.getCachedMap().isEmpty()) {
      Thread.sleep(20);
    }
  }

  public static void main(String[] arguments) {
    try {
      Config config = new Config();
      if (arguments[0].equals("cluster")) {
        config.useClusterServers().addNodeAddress(arguments[1]).setTimeout(60_000);
      } else {
        config.useSingleServer().setAddress(arguments[1]).setTimeout(60_000);
      }
      RedissonClient client = Redisson.create(config);
      for (int map = 0; map < 3; map++) {
        dropsAnExpiredMap(client, "by-key" + map, ExpirationEventPolicy.SUBSCRIBE_WITH_KEYSPACE_CHANNEL);
      }
      for (int map = 0; map < 3; map++) {
        dropsAnExpiredMap(client, "by-event" + map, ExpirationEventPolicy.SUBSCRIBE_WITH_KEYEVENT_PATTERN);
      }
      System.exit(0);
    } catch (Throwable failure) {
      failure.printStackTrace();
      System.exit(1);
    }
  }
}
