import io.lettuce.core.ClientOptions;
import io.lettuce.core.RedisClient;
import io.lettuce.core.RedisException;
import io.lettuce.core.TrackingArgs;
import io.lettuce.core.api.StatefulRedisConnection;
import io.lettuce.core.support.caching.CacheAccessor;
import io.lettuce.core.support.caching.CacheFrontend;
import io.lettuce.core.support.caching.ClientSideCaching;
import java.util.Scanner;
import java.util.concurrent.ConcurrentHashMap;

/** Answers each key on standard input with its value, read through the cache of Lettuce. */
public final class LettuceReader {
  private final RedisClient client;
  private StatefulRedisConnection<String, String> connection;
  private CacheFrontend<String, String> cache;

  private LettuceReader(String url) {
    client = RedisClient.create(url);
    // Lettuce would reconnect without tracking, and keep its cache.
    client.setOptions(ClientOptions.builder().autoReconnect(false).build());
  }

  private String get(String key) {
    try {
      if (cache == null || !connection.isOpen()) {
        cache = null;
        connection = client.connect();
        cache = ClientSideCaching.enable(
            CacheAccessor.forMap(new ConcurrentHashMap<String, String>()), connection, TrackingArgs.Builder.enabled());
      }
      String value = cache.get(key);
      return value == null ? "none" : value;
    } catch (RedisException failure) {
      return "error";
    }
  }

  public static void main(String[] address) {
    LettuceReader reader = new LettuceReader("redis://" + address[0] + ":" + address[1]);
    for (Scanner keys = new Scanner(System.in); keys.hasNextLine(); ) {
      System.out.println(reader.get(keys.nextLine()));
    }
    System.exit(0);
  }
}
