import java.io.IOException;
import java.io.UncheckedIOException;
import java.util.Scanner;
import org.apache.hc.client5.http.classic.methods.HttpPost;
import org.apache.hc.client5.http.impl.classic.CloseableHttpClient;
import org.apache.hc.client5.http.impl.classic.HttpClients;
import org.apache.hc.core5.http.io.entity.EntityUtils;

/** Increments each key that it reads with Apache HttpClient 5, all at once, and prints the key, the status and the body: java Increments URL */
public class Increments {
    public static void main(String[] arguments) {
        CloseableHttpClient client = HttpClients.createDefault();
        Scanner keys = new Scanner(System.in);
        while (keys.hasNextLine()) {
            String key = keys.nextLine();
            new Thread(() -> {
                try {
                    String answer = client.execute(new HttpPost(arguments[0] + key + "/add"),
                        response -> response.getCode() + " " + EntityUtils.toString(response.getEntity()));
                    System.out.println(key + " " + answer);
                } catch (IOException error) {
                    System.out.println(key + " 0 {}");
                    throw new UncheckedIOException(error);
                }
            }).start();
        }
    }
}
