import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertNull;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.net.InetSocketAddress;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.stream.IntStream;
import net.spy.memcached.BinaryConnectionFactory;
import net.spy.memcached.CASResponse;
import net.spy.memcached.DefaultConnectionFactory;
import net.spy.memcached.MemcachedClient;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;
import org.springframework.cache.annotation.CacheEvict;
import org.springframework.cache.annotation.CachePut;
import org.springframework.cache.annotation.Cacheable;
import org.springframework.cache.annotation.EnableCaching;
import org.springframework.context.annotation.AnnotationConfigApplicationContext;
import org.springframework.context.annotation.Bean;
import org.springframework.data.redis.cache.BatchStrategies;
import org.springframework.data.redis.cache.RedisCacheConfiguration;
import org.springframework.data.redis.cache.RedisCacheManager;
import org.springframework.data.redis.cache.RedisCacheWriter;
import org.springframework.data.redis.connection.RedisConnectionFactory;
import org.springframework.data.redis.connection.RedisStandaloneConfiguration;
import org.springframework.data.redis.connection.jedis.JedisConnectionFactory;
import org.springframework.data.redis.connection.lettuce.LettuceConnectionFactory;
import org.springframework.data.redis.core.StringRedisTemplate;

/** Spring's cache over both of its clients, and memcached's, on a cluster that they take for one server. */
class CachesTest {
    private static InetSocketAddress service(String protocol) {
        String[] address = System.getenv(protocol).split(":");
        return new InetSocketAddress(address[0], Integer.parseInt(address[1]));
    }

    private static RedisStandaloneConfiguration redis() {
        InetSocketAddress node = service("REDIS");
        RedisStandaloneConfiguration standalone = new RedisStandaloneConfiguration(node.getHostString(), node.getPort());
        standalone.setDatabase(1);
        return standalone;
    }

    /** What an application has cached by annotations. */
    public static class Books {
        final AtomicInteger asked = new AtomicInteger();

        @Cacheable("books")
        public String find(String isbn) {
            return "book " + isbn + " " + asked.incrementAndGet();
        }

        @Cacheable(cacheNames = "books", sync = true)
        public String findOnce(String isbn) {
            return find(isbn);
        }

        @CachePut(cacheNames = "books", key = "#isbn")
        public String rename(String isbn, String name) {
            return name;
        }

        @CacheEvict("books")
        public void forget(String isbn) {}

        @CacheEvict(cacheNames = "books", allEntries = true)
        public void forgetAll() {}
    }

    @EnableCaching
    static class Application {
        @Bean
        RedisCacheManager cacheManager(RedisConnectionFactory connections) {
            // Else puts return before they are sent, and other instances may not see them yet.
            RedisCacheWriter writer = RedisCacheWriter.create(connections,
                configured -> configured.immediateWrites().enableLocking().batchStrategy(BatchStrategies.scan(100)));
            RedisCacheConfiguration defaults = RedisCacheConfiguration.defaultCacheConfig();
            return RedisCacheManager.builder(writer)
                .cacheDefaults(defaults.entryTtl(Duration.ofMinutes(10)).enableTimeToIdle()).build();
        }

        @Bean
        Books books() {
            return new Books();
        }
    }

    private static AnnotationConfigApplicationContext start(RedisConnectionFactory connections) {
        AnnotationConfigApplicationContext context = new AnnotationConfigApplicationContext();
        context.registerBean(RedisConnectionFactory.class, () -> connections);
        context.register(Application.class);
        context.refresh();
        return context;
    }

    @ParameterizedTest
    @ValueSource(booleans = {false, true})
    void whatOneInstanceHasCachedAllFind(boolean byJedis) {
        List<AnnotationConfigApplicationContext> instances = IntStream.range(0, 3).mapToObj(number -> start(
            byJedis ? new JedisConnectionFactory(redis()) : new LettuceConnectionFactory(redis()))).toList();
        List<Books> books = instances.stream().map(instance -> instance.getBean(Books.class)).toList();
        assertEquals("book a 1", books.get(0).find("a"));
        assertEquals("book a 1", books.get(1).find("a"));
        assertEquals("book a 1", books.get(2).findOnce("a"));
        assertEquals("book b 1", books.get(2).findOnce("b"));
        books.get(2).rename("a", "renamed");
        assertEquals("renamed", books.get(0).find("a"));
        books.get(0).forget("a");
        assertEquals("book a 1", books.get(1).find("a"));
        books.get(1).forgetAll();
        assertEquals("book b 2", books.get(0).find("b"));
        books.get(0).forgetAll();
        instances.forEach(AnnotationConfigApplicationContext::close);
    }

    @Test
    void templatesCountAndLock() {
        LettuceConnectionFactory connections = new LettuceConnectionFactory(redis());
        connections.afterPropertiesSet();
        connections.start();
        StringRedisTemplate redis = new StringRedisTemplate(connections);
        assertTrue(redis.opsForValue().setIfAbsent("lock", "me", Duration.ofMinutes(1)));
        assertEquals(false, redis.opsForValue().setIfAbsent("lock", "you", Duration.ofMinutes(1)));
        assertEquals(5, redis.opsForValue().increment("count", 5));
        assertEquals(2, redis.delete(List.of("lock", "count", "none")));
        connections.destroy();
    }

    @ParameterizedTest
    @ValueSource(booleans = {false, true})
    void spymemcachedStoresAndCounts(boolean binary) throws Exception {
        MemcachedClient client = new MemcachedClient(
            binary ? new BinaryConnectionFactory() : new DefaultConnectionFactory(), List.of(service("MEMCACHED")));
        assertTrue(client.set("m", 100, List.of(1, 2)).get());
        assertEquals(Map.of("m", List.of(1, 2)), client.getBulk("m", "none"));
        assertEquals(false, client.add("m", 100, "other").get());
        assertEquals(CASResponse.OK, client.cas("m", client.gets("m").getCas(), "new"));
        assertEquals(7, client.incr("n", 1, 7));
        assertEquals(8, client.incr("n", 1));
        assertTrue(client.delete("m").get());
        assertNull(client.get("m"));
        assertTrue(client.delete("n").get());
        client.shutdown();
    }
}
