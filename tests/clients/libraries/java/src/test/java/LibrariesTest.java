import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertNull;
import static org.junit.jupiter.api.Assertions.assertTrue;

import io.github.bucket4j.BucketConfiguration;
import io.github.bucket4j.redis.lettuce.Bucket4jLettuce;
import io.lettuce.core.RedisClient;
import java.time.Duration;
import java.time.Instant;
import java.util.List;
import java.util.concurrent.locks.Lock;
import java.util.stream.IntStream;
import java.util.stream.Stream;
import net.javacrumbs.shedlock.core.LockConfiguration;
import net.javacrumbs.shedlock.core.LockProvider;
import net.javacrumbs.shedlock.core.SimpleLock;
import net.javacrumbs.shedlock.provider.redis.spring.RedisLockProvider;
import org.junit.jupiter.api.Test;
import org.redisson.api.RedissonClient;
import org.springframework.integration.redis.util.RedisLockRegistry;
import org.springframework.session.Session;
import org.springframework.session.SessionRepository;

/** Java's sessions, limiters and locks, each used as several instances of an application would. */
class LibrariesTest {
    private final String name = Service.unique();

    @Test
    void springSessionCountsEveryRequestAndChangesItsIdAtLogin() {
        List<SessionRepository<Session>> instances = Stream.generate(Service::sessions).limit(5).toList();
        Session created = instances.get(0).createSession();
        created.setAttribute("count", 0);
        instances.get(0).save(created);
        String id = created.getId();
        for (int request = 1; request <= 200; request++) {
            SessionRepository<Session> sessions = instances.get(request % 5);
            Session session = sessions.findById(id);
            assertEquals(request - 1, session.<Integer>getAttribute("count"));
            session.setAttribute("count", request);
            session.setLastAccessedTime(Instant.now());
            if (request % 50 == 0) {
                id = session.changeSessionId();
            }
            sessions.save(session);
        }
        assertNull(instances.get(1).findById(created.getId()));
        instances.get(2).deleteById(id);
        assertNull(instances.get(3).findById(id));
    }

    @Test
    void bucket4jAdmitsItsCapacity() {
        BucketConfiguration configuration = BucketConfiguration.builder()
            .addLimit(limit -> limit.capacity(20).refillIntervally(20, Duration.ofHours(1))).build();
        try (RedisClient client = RedisClient.create(Service.REDIS.toString())) {
            var buckets = Stream.generate(() -> Bucket4jLettuce.casBasedBuilder(client).build())
                .limit(5).map(proxies -> proxies.getProxy(name.getBytes(), () -> configuration)).toList();
            assertEquals(20, IntStream.range(0, 50).parallel().filter(turn -> buckets.get(turn % 5).tryConsume(1)).count());
        }
    }

    @Test
    void shedLockRunsATaskOnOneInstance() {
        LockProvider one = new RedisLockProvider(Service.lettuce());
        LockProvider other = new RedisLockProvider(Service.lettuce());
        LockConfiguration task = new LockConfiguration(Instant.now(), name, Duration.ofMinutes(5), Duration.ZERO);
        SimpleLock held = one.lock(task).orElseThrow();
        assertTrue(other.lock(task).isEmpty());
        held.unlock();
        assertTrue(other.lock(task).isPresent());
    }

    @Test
    void aLockOfRedisLockRegistryHasOneHolder() {
        Lock mine = new RedisLockRegistry(Service.lettuce(), "locks").obtain(name);
        Lock theirs = new RedisLockRegistry(Service.lettuce(), "locks").obtain(name);
        assertTrue(mine.tryLock());
        assertFalse(theirs.tryLock());
        mine.unlock();
        assertTrue(theirs.tryLock());
        theirs.unlock();
    }

    @Test
    void redissonKeepsBucketsAndCounters() {
        RedissonClient redisson = Service.redisson();
        redisson.getBucket(name).set("first", Duration.ofMinutes(5));
        assertTrue(redisson.getBucket(name).compareAndSet("first", "second"));
        assertFalse(redisson.getBucket(name).compareAndSet("first", "third"));
        assertEquals("second", redisson.getBucket(name).getAndDelete());
        assertEquals(1, redisson.getAtomicLong(name).incrementAndGet());
        assertTrue(redisson.getAtomicLong(name).compareAndSet(1, 7));
        assertEquals(7, redisson.getAtomicLong(name).get());
        redisson.shutdown();
    }
}
