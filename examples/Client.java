import java.io.IOException;
import java.net.ConnectException;
import java.net.URI;
import java.net.URLEncoder;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.atomic.AtomicInteger;

import static java.nio.charset.StandardCharsets.UTF_8;

/** Stores and reads values through any node of a cluster: java Client.java [http://NODE:8080 ...] */
class Client {
    static final int ATTEMPTS = 5;

    final HttpClient http = HttpClient.newBuilder().version(HttpClient.Version.HTTP_1_1).build();
    final List<String> nodes;
    final AtomicInteger turn = new AtomicInteger();

    Client(List<String> nodes) {
        this.nodes = nodes;
    }

    /** A POST, such as an increment, is sent again only if it was not applied. A node's 503 says so; a proxy's has no code. */
    static boolean mayRepeat(String method, HttpResponse<String> answer) {
        boolean isRefused = answer.statusCode() == 503 && answer.body().contains("\"code\"");
        return isRefused || answer.statusCode() >= 500 && !method.equals("POST");
    }

    static boolean mayRepeat(String method, IOException error) {
        return error instanceof ConnectException || !method.equals("POST");
    }

    /** Returns the answer. When a node is gone or cannot serve now, the next one gets the same request. */
    HttpResponse<String> ask(String method, String path, String body) throws IOException, InterruptedException {
        for (int attempt = 1; ; attempt++) {
            int current = turn.get();
            HttpRequest request = HttpRequest.newBuilder(URI.create(nodes.get(current % nodes.size()) + path))
                .method(method, HttpRequest.BodyPublishers.ofString(body))
                .timeout(Duration.ofSeconds(5))
                .build();
            long waitSeconds = 0;
            try {
                // Values that are no text take BodyPublishers.ofByteArray and BodyHandlers.ofByteArray.
                HttpResponse<String> answer = http.send(request, HttpResponse.BodyHandlers.ofString());
                if (!mayRepeat(method, answer) || attempt == ATTEMPTS) {
                    return answer;
                }
                waitSeconds = answer.headers().firstValueAsLong("Retry-After").orElse(0);
            } catch (IOException error) {
                if (!mayRepeat(method, error) || attempt == ATTEMPTS) {
                    throw error;
                }
            }
            turn.compareAndSet(current, current + 1);
            Thread.sleep(waitSeconds * 1000);
        }
    }

    public static void main(String[] nodes) throws Exception {
        Client cache = new Client(nodes.length > 0 ? List.of(nodes) : List.of("http://localhost:8080"));
        String user = "/v1/cache/" + URLEncoder.encode("user/42", UTF_8).replace("+", "%20");

        cache.ask("PUT", user + "?ttl=10m", "Ada");
        HttpResponse<String> stored = cache.ask("GET", user, "");
        System.out.println("stored: " + stored.statusCode() + " " + stored.body());

        cache.ask("DELETE", user, "");
        System.out.println("deleted: " + cache.ask("GET", user, "").statusCode());

        // Many keys in one request: one result for each, in the same order, its value in base64.
        cache.ask("POST", "/v1/cache/batch/put", """
            {"items": [{"key": "a", "value": "1"}, {"key": "b", "value": "2", "ttl_ms": 60000}]}""");
        HttpResponse<String> batch = cache.ask("POST", "/v1/cache/batch/get", """
            {"keys": ["a", "b", "c"]}""");
        System.out.println("batch: " + batch.body());

        HttpResponse<String> refused = cache.ask("PUT", user + "?ttl=soon", "Ada");
        System.out.println("refused: " + refused.statusCode() + " " + refused.body());
    }
}
