import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.time.Duration;
import java.util.List;
import java.util.concurrent.ExecutorCompletionService;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.function.Consumer;
import java.util.stream.IntStream;
import java.util.stream.Stream;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.redisson.api.RBloomFilter;
import org.redisson.api.RBucket;
import org.redisson.api.RLock;
import org.redisson.api.RateType;
import org.redisson.api.RedissonClient;

/** Redisson under contention. These objects are exact only if their scripts are atomic. */
@Timeout(value = 5, unit = TimeUnit.MINUTES, threadMode = Timeout.ThreadMode.SEPARATE_THREAD)
class RedissonContentionTest {
    private static final int THREADS = 10;
    private static final int TURNS = 30;
    private static final List<RedissonClient> clients = Stream.generate(Service::redisson).limit(5).toList();
    private final String name = Service.unique();

    @AfterAll
    static void disconnect() {
        clients.forEach(RedissonClient::shutdown);
    }

    /** Fails with the first thread that does: the others may wait for its lock. */
    private static void contend(Consumer<RedissonClient> turn) throws Exception {
        var threads = new ExecutorCompletionService<Void>(task -> new Thread(task).start());
        for (int thread = 0; thread < THREADS; thread++) {
            RedissonClient client = clients.get(thread % clients.size());
            threads.submit(() -> IntStream.range(0, TURNS).forEach(count -> turn.accept(client)), null);
        }
        for (int thread = 0; thread < THREADS; thread++) {
            threads.take().get();
        }
    }

    @Test
    void theRateLimiterIsExact() throws Exception {
        assertTrue(clients.get(0).getRateLimiter(name).trySetRate(RateType.OVERALL, 200, Duration.ofHours(1)));
        AtomicInteger admitted = new AtomicInteger();
        contend(client -> admitted.addAndGet(client.getRateLimiter(name).tryAcquire() ? 1 : 0));
        assertEquals(200, admitted.get());
        assertEquals(0, clients.get(1).getRateLimiter(name).availablePermits());
    }

    /** Its bits take 600 KB. */
    @Test
    void aBloomFilterKnowsWhatAnyClientHasAdded() throws Exception {
        RBloomFilter<Integer> filter = clients.get(0).getBloomFilter(name);
        assertTrue(filter.tryInit(500_000, 0.01));
        AtomicInteger next = new AtomicInteger();
        contend(client -> assertTrue(client.<Integer>getBloomFilter(name).add(next.getAndIncrement())));
        assertEquals(500, filter.add(IntStream.range(-500, 0).boxed().toList()));
        assertEquals(next.get() + 500, filter.contains(IntStream.range(-600, 600).boxed().toList()));
        assertEquals(next.get() + 500, filter.count(), 10);
    }

    /** The lease outlasts the test, so only the message of an unlock can wake a waiter. */
    @Test
    void aLockGuardsAReadAndAWrite() throws Exception {
        clients.get(0).getBucket(name + ":count").set(0);
        contend(client -> {
            RLock lock = client.getLock(name);
            RBucket<Integer> count = client.getBucket(name + ":count");
            lock.lock(1, TimeUnit.HOURS);
            count.set(count.get() + 1);
            lock.unlock();
        });
        assertEquals(THREADS * TURNS, clients.get(1).<Integer>getBucket(name + ":count").get());
        assertFalse(clients.get(2).getLock(name).isLocked());
    }
}
