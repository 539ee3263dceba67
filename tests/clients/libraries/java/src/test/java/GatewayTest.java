import static org.junit.jupiter.api.Assertions.assertEquals;

import java.util.List;
import java.util.stream.IntStream;
import org.junit.jupiter.api.Test;
import org.springframework.cloud.gateway.filter.ratelimit.RedisRateLimiter;
import org.springframework.core.io.ClassPathResource;
import org.springframework.data.redis.core.ReactiveStringRedisTemplate;
import org.springframework.data.redis.core.script.RedisScript;

/** The limiter of Spring Cloud Gateway. Its script uses two keys. If that fails, it admits everything. */
class GatewayTest {
    @SuppressWarnings({"unchecked", "rawtypes"})
    private static RedisRateLimiter instance() {
        RedisScript script = RedisScript.of(new ClassPathResource("META-INF/scripts/request_rate_limiter.lua"), List.class);
        var limiter = new RedisRateLimiter(new ReactiveStringRedisTemplate(Service.lettuce()), script, null);
        // Ten requests at once, and then one an hour.
        limiter.getConfig().put("route", new RedisRateLimiter.Config().setReplenishRate(1).setBurstCapacity(36_000).setRequestedTokens(3_600));
        return limiter;
    }

    @Test
    void instancesShareOneLimit() {
        var instances = List.of(instance(), instance(), instance());
        String user = Service.unique();
        var requests = IntStream.range(0, 50).parallel();
        assertEquals(10, requests.filter(it -> instances.get(it % 3).isAllowed("route", user).block().isAllowed()).count());
    }
}
