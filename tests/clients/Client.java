import java.io.ByteArrayInputStream;
import java.io.PrintStream;
import java.net.URI;
import java.net.URLEncoder;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpRequest.BodyPublishers;
import java.net.http.HttpResponse;
import java.net.http.HttpResponse.BodyHandlers;
import java.nio.charset.StandardCharsets;
import java.util.Iterator;

/** Exercises a node, and prints each response. The arguments are the node's URL and a key. */
class Client {
    static final HttpClient CLIENT = HttpClient.newHttpClient(); // offers HTTP/2 with each request
    static final PrintStream OUT = new PrintStream(System.out, true, StandardCharsets.UTF_8);

    static HttpResponse<String> ask(HttpRequest.Builder request) throws Exception {
        var answer = CLIENT.send(request.build(), BodyHandlers.ofString());
        OUT.println(answer.body());
        return answer;
    }

    static Iterator<String> lines(HttpRequest.Builder request) throws Exception {
        return CLIENT.send(request.build(), BodyHandlers.ofLines()).body().iterator();
    }

    static HttpRequest.Builder to(String address) {
        return HttpRequest.newBuilder(URI.create(address));
    }

    public static void main(String[] arguments) throws Exception {
        var node = arguments[0];
        var key = node + new URI(null, null, "/key/" + arguments[1], null).toASCIIString();
        var prefix = "prefix=" + URLEncoder.encode(arguments[1], StandardCharsets.UTF_8);

        var etag = ask(to(key).PUT(BodyPublishers.ofString("100.50 €"))).headers().firstValue("etag").get();
        ask(to(key));
        ask(to(key).PUT(BodyPublishers.ofString("0")).header("If-None-Match", "*"));
        var chunks = BodyPublishers.ofInputStream(() -> new ByteArrayInputStream("101".getBytes()));
        ask(to(key).PUT(chunks).header("If-Match", etag).expectContinue(true));

        var scan = lines(to(node + "/keys?" + prefix).header("Accept", "application/x-ndjson"));
        while (scan.hasNext()) OUT.println(scan.next());

        ask(to(key).DELETE());

        var watch = lines(to(node + "/watch?" + prefix + "&from_revision=" + etag.replace("\"", "")));
        for (var line = ""; !line.contains("\"deleted\":true"); line = watch.next()) {
            if (line.startsWith("id")) OUT.println(line);
        }
    }
}
