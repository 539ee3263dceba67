import java.util.ArrayList;
import java.util.Arrays;
import java.util.Set;
import java.util.concurrent.locks.LockSupport;
import redis.clients.jedis.DefaultJedisClientConfig;
import redis.clients.jedis.HostAndPort;
import redis.clients.jedis.JedisPubSub;
import redis.clients.jedis.JedisShardedPubSub;
import redis.clients.jedis.RedisClusterClient;
import redis.clients.jedis.RedisSentinelClient;
import redis.clients.jedis.Response;
import redis.clients.jedis.Transaction;
import redis.clients.jedis.UnifiedJedis;
import redis.clients.jedis.util.JedisClusterCRC16;

final class JedisDriver extends Driver {
  private final UnifiedJedis client;
  private RedisClusterClient cluster;
  private String heard;

  @SuppressWarnings("deprecation")
  JedisDriver(Options options) {
    var builder = DefaultJedisClientConfig.builder().password(PASSWORD).ssl(TLS);
    if (options.timeout() != null) {
      builder.timeoutMillis((int) options.timeout().toMillis());
    }
    var seeds = Set.of(new HostAndPort(options.host(), options.port()));
    var config = builder.build();
    if (options.sentinel()) {
      client = RedisSentinelClient.builder().masterName("mymaster").sentinels(seeds)
          .sentinelClientConfig(config).clientConfig(config).build();
    } else {
      client = cluster =
          RedisClusterClient.builder().nodes(seeds).clientConfig(config).topologyRefreshPeriod(options.refresh()).build();
    }
  }

  /** The call returns or fails when the subscription ends. */
  private void listen(String channel) {
    while (true) {
      try {
        cluster.ssubscribe(new JedisShardedPubSub() {
          @Override
          public void onSMessage(String channel, String message) {
            messages.add(message);
          }
        }, channel);
      } catch (RuntimeException error) {
        LockSupport.parkNanos(200_000_000);
      }
    }
  }

  @Override
  Object run(String command, String key, String[] words) {
    return switch (command) {
      case "get" -> client.get(key);
      case "set" -> client.set(key, words[1]);
      case "incr" -> client.incr(key);
      case "mget" -> client.mget(words);
      case "del" -> client.del(words);
      case "pipeline" -> {
        try (var pipeline = cluster.pipelined()) {
          var replies = Arrays.stream(words).map(pipeline::incr).toList();
          pipeline.sync();
          yield replies.stream().map(Response::get).toList();
        }
      }
      case "multi" -> {
        try (var connection = cluster.getConnectionFromSlot(JedisClusterCRC16.getSlot(key))) {
          var transaction = new Transaction(connection);
          transaction.incr(key);
          transaction.incr(key);
          yield transaction.exec();
        }
      }
      case "evalsha" -> client.evalsha(client.scriptLoad(SCRIPT), 1, key);
      case "publish" -> {
        client.subscribe(new JedisPubSub() {
          @Override
          public void onSubscribe(String channel, int count) {
            client.publish(channel, "hello");
          }

          @Override
          public void onMessage(String channel, String message) {
            heard = message;
            unsubscribe();
          }
        }, key);
        yield heard;
      }
      case "spublish" -> {
        cluster.ssubscribe(new JedisShardedPubSub() {
          @Override
          public void onSSubscribe(String channel, int count) {
            cluster.spublish(channel, "hello");
          }

          @Override
          public void onSMessage(String channel, String message) {
            heard = message;
            sunsubscribe();
          }
        }, key);
        yield heard;
      }
      case "listen" -> {
        Arrays.stream(words).forEach(channel -> new Thread(() -> listen(channel)).start());
        yield null;
      }
      case "heard" -> takeMessages();
      case "scan" -> client.scanIteration(10, "*").collect(new ArrayList<>());
      case "dbsize" -> client.dbSize();
      case "flushall" -> client.flushAll();
      case "refresh" -> {
        cluster.refreshClusterTopology();
        yield null;
      }
      default -> throw new IllegalArgumentException(command);
    };
  }
}
