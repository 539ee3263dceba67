import io.lettuce.core.RedisClient;
import io.lettuce.core.RedisFuture;
import io.lettuce.core.ScriptOutputType;
import io.lettuce.core.api.async.RedisAsyncCommands;
import java.util.ArrayList;
import java.util.List;
import java.util.Scanner;

/**
 * For each number on standard input, limits and serves so many users at once on one connection of Lettuce. Answers with how
 * many were admitted.
 */
public final class LettuceLimiter {
  private static final String LIMITER =
      "local n = redis.call('incr', KEYS[1]) if n == 1 then redis.call('expire', KEYS[1], 600) end return n < 100";

  public static void main(String[] address) throws Exception {
    RedisAsyncCommands<String, String> redis = RedisClient.create("redis://" + address[0] + ":" + address[1]).connect().async();
    String script = redis.scriptLoad(LIMITER).get();
    for (Scanner input = new Scanner(System.in); input.hasNextInt(); ) {
      List<RedisFuture<Boolean>> verdicts = new ArrayList<>();
      List<RedisFuture<String>> writes = new ArrayList<>();
      for (int user = input.nextInt(); user > 0; user--) {
        verdicts.add(redis.evalsha(script, ScriptOutputType.BOOLEAN, "lettuce:" + user));
        writes.add(redis.set("page:" + user, "seen"));
      }
      int admitted = 0;
      for (int user = 0; user < verdicts.size(); user++) {
        admitted += verdicts.get(user).get() && writes.get(user).get().equals("OK") ? 1 : 0;
      }
      System.out.println(admitted);
    }
    System.exit(0);
  }
}
