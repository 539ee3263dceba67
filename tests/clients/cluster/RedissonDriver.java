import java.util.Arrays;
import java.util.concurrent.CompletableFuture;
import org.redisson.Redisson;
import org.redisson.api.RedissonClient;
import org.redisson.client.codec.StringCodec;
import org.redisson.config.Config;
import org.redisson.config.Credentials;

final class RedissonDriver extends Driver {
  private final RedissonClient client;

  RedissonDriver(Options options) {
    var config = new Config().setCodec(StringCodec.INSTANCE);
    if (System.getenv("RESOLVER") == null) {
      config.setPassword(PASSWORD);
    } else {
      config.setCredentialsResolver(address -> CompletableFuture.completedFuture(new Credentials(null, PASSWORD)));
    }
    var seed = "redis://" + options.host() + ":" + options.port();
    if (options.sentinel()) {
      config.useSentinelServers().setMasterName("mymaster").addSentinelAddress(seed);
    } else {
      config.useClusterServers().addNodeAddress(seed);
    }
    client = Redisson.create(config);
  }

  @Override
  Object run(String command, String key, String[] words) {
    return switch (command) {
      case "get" -> client.getBucket(key).get();
      case "pipeline" -> {
        var batch = client.createBatch();
        Arrays.stream(words).forEach(word -> batch.getAtomicLong(word).incrementAndGetAsync());
        yield batch.execute().getResponses();
      }
      case "listen" -> Arrays.stream(words)
          .map(word -> client.getShardedTopic(word).addListener(String.class, (channel, message) -> messages.add(message))).toList();
      case "heard" -> takeMessages();
      case "scan" -> client.getKeys().getKeysStream().toList();
      case "clear" -> client.getKeys().deleteByPattern("redisson::*");
      default -> throw new IllegalArgumentException(command);
    };
  }
}
