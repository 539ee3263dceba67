import io.lettuce.core.ReadFrom;
import io.lettuce.core.RedisClient;
import io.lettuce.core.RedisURI;
import io.lettuce.core.ScanIterator;
import io.lettuce.core.ScriptOutputType;
import io.lettuce.core.cluster.ClusterClientOptions;
import io.lettuce.core.cluster.ClusterTopologyRefreshOptions;
import io.lettuce.core.cluster.RedisClusterClient;
import io.lettuce.core.cluster.SlotHash;
import io.lettuce.core.cluster.api.StatefulRedisClusterConnection;
import io.lettuce.core.cluster.api.sync.RedisClusterCommands;
import io.lettuce.core.codec.StringCodec;
import io.lettuce.core.masterreplica.MasterReplica;
import io.lettuce.core.pubsub.RedisPubSubAdapter;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.concurrent.CompletableFuture;

final class LettuceDriver extends Driver {
  private final RedisClusterCommands<String, String> client;
  private RedisClusterClient cluster;
  private StatefulRedisClusterConnection<String, String> connection;

  LettuceDriver(Options options, boolean readsReplicas) {
    var seed = RedisURI.Builder.redis(options.host(), options.port()).withSsl(TLS);
    if (PASSWORD != null) {
      seed.withPassword(PASSWORD.toCharArray());
    }
    if (options.sentinel()) {
      var master = RedisURI.builder().withSentinel(seed.build()).withSentinelMasterId("mymaster").withSsl(TLS);
      var named = master.withAuthentication(seed.build()).build();
      var plain = RedisClient.create(named);
      client = (readsReplicas ? MasterReplica.connect(plain, StringCodec.UTF8, named) : plain.connect()).sync();
      return;
    }
    var uri = seed.build();
    cluster = RedisClusterClient.create(uri);
    if (options.refresh() != null) {
      var refresh = ClusterTopologyRefreshOptions.builder().enablePeriodicRefresh(options.refresh());
      cluster.setOptions(ClusterClientOptions.builder().topologyRefreshOptions(refresh.build()).build());
    }
    connection = cluster.connect();
    if (readsReplicas) {
      connection.setReadFrom(ReadFrom.REPLICA);
    }
    // Only now: a cold JVM on a busy machine takes longer than that to connect.
    if (options.timeout() != null) {
      uri.setTimeout(options.timeout());
      connection.setTimeout(options.timeout());
    }
    client = connection.sync();
  }

  private String hear(String channel, boolean sharded) throws Exception {
    try (var subscriber = cluster.connectPubSub()) {
      var heard = new CompletableFuture<String>();
      subscriber.setNodeMessagePropagation(true);
      subscriber.addListener(new RedisPubSubAdapter<>() {
        @Override
        public void message(String channel, String message) {
          heard.complete(message);
        }

        @Override
        public void smessage(String channel, String message) {
          heard.complete(message);
        }
      });
      if (sharded) {
        subscriber.sync().ssubscribe(channel);
        client.spublish(channel, "hello");
      } else {
        subscriber.sync().subscribe(channel);
        client.publish(channel, "hello");
      }
      return heard.get();
    }
  }

  @Override
  Object run(String command, String key, String[] words) throws Exception {
    return switch (command) {
      case "get" -> client.get(key);
      case "set" -> client.set(key, words[1]);
      case "incr" -> client.incr(key);
      case "mget" -> client.mget(words).stream().map(found -> found.getValueOrElse(null)).toList();
      case "del" -> client.del(words);
      case "pipeline" -> {
        var values = new ArrayList<Long>();
        for (var reply : Arrays.stream(words).map(connection.async()::incr).toList()) {
          values.add(reply.get());
        }
        yield values;
      }
      case "multi" -> {
        var owner = connection.getPartitions().getPartitionBySlot(SlotHash.getSlot(key));
        var shard = connection.getConnection(owner.getNodeId()).sync();
        shard.multi();
        shard.incr(key);
        shard.incr(key);
        yield shard.exec().stream().toList();
      }
      case "evalsha" -> client.evalsha(client.scriptLoad(SCRIPT), ScriptOutputType.INTEGER, key);
      case "publish" -> hear(key, false);
      case "spublish" -> hear(key, true);
      case "listen" -> {
        var subscriber = cluster.connectPubSub();
        subscriber.setNodeMessagePropagation(true);
        subscriber.addListener(new RedisPubSubAdapter<>() {
          @Override
          public void smessage(String channel, String message) {
            messages.add(message);
          }
        });
        Arrays.stream(words).forEach(subscriber.sync()::ssubscribe);
        yield null;
      }
      case "heard" -> takeMessages();
      case "scan" -> ScanIterator.scan(client).stream().toList();
      case "dbsize" -> client.dbsize();
      case "flushall" -> client.flushall();
      case "refresh" -> {
        cluster.refreshPartitions();
        yield null;
      }
      default -> throw new IllegalArgumentException(command);
    };
  }
}
