import java.util.HashMap;
import java.util.Map;
import org.springframework.web.client.RestTemplate;
import tools.jackson.databind.ObjectMapper;

/** Stores values with Spring's RestTemplate, and prints what it reads back: java ReadBack URL_OF_A_KEY */
public class ReadBack {
    public record User(String name) {}

    public static void main(String[] arguments) throws Exception {
        String url = arguments[0];
        RestTemplate rest = new RestTemplate();
        Map<String, Object> read = new HashMap<>();

        rest.put(url, "hello");
        read.put("string", rest.getForObject(url, String.class));
        read.put("envelope", rest.getForObject(url + "?as=envelope", Map.class).get("value"));
        rest.put(url, new User("Ann"));
        read.put("object", rest.getForObject(url, User.class));
        read.put("explicit", rest.getForObject(url + "?as=value", User.class));
        rest.put(url, new byte[] {0, -1});
        read.put("bytes", rest.getForObject(url, byte[].class));
        System.out.println(new ObjectMapper().writeValueAsString(read));
    }
}
