import java.io.IOException;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse;
import java.util.concurrent.Executors;
import java.util.concurrent.TimeUnit;

/** Writes and deletes keys below the URL in its argument with Java's default client, and prints each outcome. */
public class Writer {
    static Object send(HttpClient client, HttpRequest.Builder request) {
        try {
            return client.send(request.build(), HttpResponse.BodyHandlers.discarding()).statusCode();
        } catch (IOException | InterruptedException error) {
            return error;
        }
    }

    public static void main(String[] arguments) {
        for (int key = 0; key < 4; key++) {
            HttpClient client = HttpClient.newHttpClient();
            URI url = URI.create(arguments[0] + key);
            Executors.newSingleThreadScheduledExecutor().scheduleWithFixedDelay(() -> {
                System.out.println(send(client, HttpRequest.newBuilder(url).PUT(HttpRequest.BodyPublishers.ofString("value"))));
                System.out.println(send(client, HttpRequest.newBuilder(url).DELETE()));
            }, 0, 100, TimeUnit.MILLISECONDS);
        }
    }
}
