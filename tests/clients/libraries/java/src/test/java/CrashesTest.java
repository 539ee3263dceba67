import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertNotNull;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse;
import java.time.Instant;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.stream.Stream;
import org.junit.jupiter.api.Test;
import org.springframework.dao.DataAccessException;
import org.springframework.session.Session;
import org.springframework.session.SessionRepository;

/** Spring Session while each node in turn is killed. */
class CrashesTest {
    private static final int CRASHES = 5;
    private static final int USERS = 20;

    private static CompletableFuture<HttpResponse<Void>> crash() {
        HttpRequest request = HttpRequest.newBuilder(URI.create(System.getenv("CRASH")))
            .POST(HttpRequest.BodyPublishers.noBody()).build();
        return HttpClient.newHttpClient().sendAsync(request, HttpResponse.BodyHandlers.discarding());
    }

    @Test
    void noSessionAndNoSavedChangeIsLost() throws InterruptedException {
        List<SessionRepository<Session>> instances = Stream.generate(Service::sessions).limit(3).toList();
        List<String> ids = Stream.generate(() -> {
            Session session = instances.get(0).createSession();
            session.setAttribute("request", 0);
            instances.get(0).save(session);
            return session.getId();
        }).limit(USERS).toList();
        // For each user, the last request that was saved, and the last that may have been.
        int[] saved = new int[USERS];
        int[] tried = new int[USERS];
        List<String> errors = new ArrayList<>();
        int request = 0;
        for (int crashes = 0; crashes < CRASHES; crashes++) {
            var crash = crash();
            // Requests go on during the crash, and until every session has been read after it.
            for (int after = 0; after < USERS; after += crash.isDone() ? 1 : 0) {
                request++;
                int user = request % USERS;
                SessionRepository<Session> sessions = instances.get(request % instances.size());
                try {
                    Session session = sessions.findById(ids.get(user));
                    assertNotNull(session, "a session was lost");
                    int found = session.getAttribute("request");
                    assertTrue(saved[user] <= found && found <= tried[user], found + " instead of " + saved[user]);
                    session.setAttribute("request", request);
                    session.setLastAccessedTime(Instant.now());
                    tried[user] = request;
                    sessions.save(session);
                    saved[user] = request;
                } catch (DataAccessException error) {
                    errors.add(error.getMostSpecificCause().toString());
                }
                // The pace of the users.
                Thread.sleep(20);
            }
            assertEquals(204, crash.join().statusCode());
        }
        System.out.println(request + " requests; errors: " + errors);
        assertTrue(errors.size() <= CRASHES, "a crash failed more than the request in flight");
    }
}
