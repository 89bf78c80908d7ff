package bank;

import java.io.IOException;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpRequest.BodyPublishers;
import java.net.http.HttpResponse;
import java.net.http.HttpResponse.BodyHandlers;
import java.util.Scanner;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.SpringBootApplication;

/** The worker for the Spring examples. It calls their endpoint over HTTP, so that open-in-view applies. */
@SpringBootApplication
class SpringWorker {
    private static final String[] SETTINGS = {
        "--server.address=127.0.0.1",
        "--server.port=0",
        "--spring.data.redis.host=127.0.0.1",
        "--spring.data.redis.port=${LOCKS_PORT}",
        "--spring.datasource.url=${JDBC_URL}",
        "--spring.web.error.include-message=always",
    };

    public static void main(String[] arguments) throws IOException, InterruptedException {
        var context = SpringApplication.run(SpringWorker.class, SETTINGS);
        String port = context.getEnvironment().getProperty("local.server.port");
        HttpClient client = HttpClient.newHttpClient();
        System.out.println("=> ready");
        Scanner ids = new Scanner(System.in);
        while (ids.hasNextInt()) {
            URI uri = URI.create("http://127.0.0.1:" + port + "/accounts/" + ids.nextInt() + "/deposits?amount=1");
            var request = HttpRequest.newBuilder(uri).POST(BodyPublishers.noBody());
            HttpResponse<String> response = client.send(request.build(), BodyHandlers.ofString());
            System.out.println("=> " + (response.statusCode() == 200 ? "ok" : response.body()));
        }
        context.close();
    }
}
