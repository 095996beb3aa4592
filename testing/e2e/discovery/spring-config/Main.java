package discovery;

import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.SpringBootApplication;

/** Prints the property {@code greeting} at the start and after each change. */
@SpringBootApplication
public class Main {
    private static final int POLL_MILLISECONDS = 50;

    public static void main(String[] arguments) throws InterruptedException {
        var environment = SpringApplication.run(Main.class, arguments).getEnvironment();

        String printed = null;
        while (true) {
            String greeting = environment.getProperty("greeting", "none");
            if (!greeting.equals(printed)) {
                System.out.println("greeting=" + greeting);
                printed = greeting;
            }
            Thread.sleep(POLL_MILLISECONDS);
        }
    }
}
