import java.time.Duration;
import java.time.Instant;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.CopyOnWriteArrayList;
import org.springframework.context.annotation.AnnotationConfigApplicationContext;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Configuration;
import org.springframework.context.event.EventListener;
import org.springframework.data.redis.connection.lettuce.LettuceConnectionFactory;
import org.springframework.session.FindByIndexNameSessionRepository;
import org.springframework.session.Session;
import org.springframework.session.data.redis.config.annotation.web.http.EnableRedisIndexedHttpSession;
import org.springframework.session.events.SessionDestroyedEvent;

/**
 * Spring Session's indexed repository on its defaults. It ends twenty sessions. It then lets further ones expire, prints a line,
 * and goes on until a line comes in, while one is renewed all the time. It must hear of each end once.
 */
@Configuration
@EnableRedisIndexedHttpSession
public class IndexedSessions {
  private static final Duration LONG = Duration.ofMinutes(30);
  private static final Duration BRIEF = Duration.ofSeconds(2);
  /** The renewed session outlasts a pause of its client this long. */
  private static final Duration RENEWED = Duration.ofSeconds(8);
  private static final Map<String, List<String>> heard = new ConcurrentHashMap<>();
  private static final Map<String, List<String>> expected = new ConcurrentHashMap<>();
  private static String[] address;
  private static FindByIndexNameSessionRepository<Session> sessions;

  @Bean
  LettuceConnectionFactory connections() {
    return new LettuceConnectionFactory(address[0], Integer.parseInt(address[1]));
  }

  @EventListener
  void ended(SessionDestroyedEvent event) {
    heard.computeIfAbsent(event.getSessionId(), id -> new CopyOnWriteArrayList<>()).add(event.getClass().getSimpleName());
  }

  private static Session logIn(Duration life) {
    Session session = sessions.createSession();
    session.setAttribute(FindByIndexNameSessionRepository.PRINCIPAL_NAME_INDEX_NAME, "user");
    session.setMaxInactiveInterval(life);
    sessions.save(session);
    return session;
  }

  private static void renew(Session session) {
    session.setLastAccessedTime(Instant.now());
    sessions.save(session);
  }

  private static void awaitEnds(Session renewed) throws InterruptedException {
    Instant limit = Instant.now().plusSeconds(30);
    while (!heard.keySet().containsAll(expected.keySet()) && Instant.now().isBefore(limit)) {
      renew(renewed);
      Thread.sleep(100);
    }
    List<String> wrong = new ArrayList<>(expected.keySet());
    wrong.addAll(heard.keySet());
    wrong.removeIf(id -> expected.getOrDefault(id, List.of()).equals(heard.get(id)));
    if (!wrong.isEmpty()) {
      throw new AssertionError("of " + expected.size() + " sessions, these ended as " + wrong.stream().map(heard::get).toList());
    }
  }

  @SuppressWarnings("unchecked")
  public static void main(String[] arguments) {
    address = arguments[0].split(":");
    try {
      sessions = new AnnotationConfigApplicationContext(IndexedSessions.class).getBean(FindByIndexNameSessionRepository.class);
      Session renewed = logIn(RENEWED);
      for (int user = 0; user < 10; user++) {
        expected.put(logIn(BRIEF).getId(), List.of("SessionExpiredEvent"));
        Session session = logIn(LONG);
        session.changeSessionId();
        sessions.save(session);
        sessions.deleteById(session.getId());
        expected.put(session.getId(), List.of("SessionDeletedEvent"));
      }
      awaitEnds(renewed);
      for (int turn = 0; System.in.available() == 0; turn++) {
        if (turn == 25) {
          System.out.println("started");
        }
        expected.put(logIn(BRIEF).getId(), List.of("SessionExpiredEvent"));
        renew(renewed);
        Thread.sleep(100);
      }
      awaitEnds(renewed);
      if (!sessions.findByPrincipalName("user").containsKey(renewed.getId())) {
        throw new AssertionError("the renewed session has left its user's index");
      }
      System.out.println("heard once of each of " + expected.size() + " sessions");
      System.exit(0);
    } catch (Throwable failure) {
      failure.printStackTrace();
      System.exit(1);
    }
  }
}
