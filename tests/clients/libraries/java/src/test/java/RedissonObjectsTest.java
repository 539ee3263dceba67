import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertNull;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.time.Duration;
import java.util.Map;
import java.util.concurrent.TimeUnit;
import java.util.stream.IntStream;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.Test;
import org.redisson.api.RMapCache;
import org.redisson.api.RateType;
import org.redisson.api.RedissonClient;

/** The objects of Redisson whose scripts use several keys. */
class RedissonObjectsTest {
    private static final RedissonClient one = Service.redisson();
    private static final RedissonClient other = Service.redisson();
    private final String name = Service.unique();

    @AfterAll
    static void disconnect() {
        one.shutdown();
        other.shutdown();
    }

    @Test
    void theRateLimiterAdmitsItsRate() {
        assertTrue(one.getRateLimiter(name).trySetRate(RateType.OVERALL, 10, Duration.ofHours(1)));
        assertFalse(other.getRateLimiter(name).trySetRate(RateType.OVERALL, 99, Duration.ofHours(1)));
        assertEquals(10, IntStream.range(0, 20)
            .filter(turn -> (turn % 2 == 0 ? one : other).getRateLimiter(name).tryAcquire()).count());
        assertEquals(0, other.getRateLimiter(name).availablePermits());
    }

    @Test
    void aLockIsReentrantAndHasOneHolder() {
        assertTrue(one.getLock(name).tryLock());
        assertTrue(one.getLock(name).tryLock());
        one.getLock(name).unlock();
        assertFalse(other.getLock(name).tryLock());
        one.getLock(name).unlock();
        assertTrue(other.getLock(name).tryLock());
        other.getLock(name).unlock();
    }

    @Test
    void theMapCacheKeepsEntriesWithTheirOwnTtl() {
        RMapCache<String, String> mine = one.getMapCache(name);
        RMapCache<String, String> theirs = other.getMapCache(name);
        assertNull(mine.put("a", "1", 10, TimeUnit.MINUTES));
        assertTrue(mine.fastPut("b", "2"));
        assertEquals("1", theirs.putIfAbsent("a", "other"));
        assertEquals(Map.of("a", "1", "b", "2"), theirs.readAllMap());
        assertEquals(9, TimeUnit.MILLISECONDS.toMinutes(theirs.remainTimeToLive("a") - 1));
        assertEquals("1", theirs.remove("a"));
        assertNull(mine.get("a"));
    }
}
