import java.net.URI;
import java.util.UUID;
import org.redisson.Redisson;
import org.redisson.api.RedissonClient;
import org.redisson.config.Config;
import org.springframework.data.redis.connection.lettuce.LettuceConnectionFactory;
import org.springframework.data.redis.core.RedisTemplate;
import org.springframework.data.redis.serializer.RedisSerializer;
import org.springframework.session.Session;
import org.springframework.session.SessionRepository;
import org.springframework.session.data.redis.RedisSessionRepository;

/** Clients with default settings. Each has connections of its own, as another instance of an application would. */
final class Service {
    static final URI REDIS = URI.create("redis://" + System.getenv("REDIS"));

    static String unique() {
        return UUID.randomUUID().toString();
    }

    static LettuceConnectionFactory lettuce() {
        LettuceConnectionFactory connections = new LettuceConnectionFactory(REDIS.getHost(), REDIS.getPort());
        connections.afterPropertiesSet();
        return connections;
    }

    static RedissonClient redisson() {
        Config config = new Config();
        config.useSingleServer().setAddress(REDIS.toString());
        return Redisson.create(config);
    }

    /** The repository that Spring Session sets up by default. Its type of session is not public. */
    @SuppressWarnings("unchecked")
    static SessionRepository<Session> sessions() {
        RedisTemplate<String, Object> template = new RedisTemplate<>();
        template.setConnectionFactory(lettuce());
        template.setKeySerializer(RedisSerializer.string());
        template.setHashKeySerializer(RedisSerializer.string());
        template.afterPropertiesSet();
        return (SessionRepository<Session>) (SessionRepository<?>) new RedisSessionRepository(template);
    }
}
