import static org.junit.jupiter.api.Assertions.assertEquals;

import java.util.HashSet;
import java.util.Set;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.Test;
import org.redisson.api.RMap;
import org.redisson.api.RedissonClient;

/** Redisson keeps a whole cache in one hash, as large as three-pods.yaml allows. */
class LargeMapTest {
    private static final int ENTRIES = 13_000;
    private static final RedissonClient client = Service.redisson();

    @AfterAll
    static void disconnect() {
        client.shutdown();
    }

    private static String entry(int number) {
        return "%05d".formatted(number).repeat(4_000);
    }

    @Test
    void aMapOf260MegabytesIsFilledAndIterated() {
        RMap<Integer, String> map = client.getMap(Service.unique());
        for (int number = 0; number < ENTRIES; number++) {
            map.put(number, entry(number));
        }
        Set<Integer> found = new HashSet<>();
        for (var stored : map.entrySet()) {
            assertEquals(entry(stored.getKey()), stored.getValue());
            found.add(stored.getKey());
        }
        assertEquals(ENTRIES, found.size());
    }
}
