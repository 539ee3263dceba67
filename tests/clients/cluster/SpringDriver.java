import java.util.List;
import org.springframework.cache.Cache;
import org.springframework.data.redis.cache.RedisCacheManager;
import org.springframework.data.redis.connection.RedisClusterConfiguration;
import org.springframework.data.redis.connection.lettuce.LettuceConnectionFactory;
import org.springframework.data.redis.core.StringRedisTemplate;

/** Spring's cache and template, on Lettuce. */
final class SpringDriver extends Driver {
  private final StringRedisTemplate template;
  private final Cache cache;

  SpringDriver(Options options) {
    var connections = new LettuceConnectionFactory(new RedisClusterConfiguration(List.of(options.host() + ":" + options.port())));
    connections.afterPropertiesSet();
    template = new StringRedisTemplate(connections);
    cache = RedisCacheManager.create(connections).getCache("spring");
    cache.get("connects");
  }

  @Override
  Object run(String command, String key, String[] words) {
    return switch (command) {
      case "get" -> template.opsForValue().get(key);
      case "scan" -> template.keys("*");
      // Like clear(), but it waits for the result.
      case "clear" -> cache.invalidate();
      default -> throw new IllegalArgumentException(command);
    };
  }
}
