import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.time.ZonedDateTime;
import java.util.StringJoiner;
import org.springframework.scheduling.support.CronExpression;

/** For each line `AFTER EXPRESSION`, prints as many ticks as the argument says, or none if Spring refuses it. */
class SpringTicks {
    public static void main(String[] arguments) {
        int count = Integer.parseInt(arguments[0]);
        new BufferedReader(new InputStreamReader(System.in)).lines().forEach(line -> {
            String[] parts = line.split(" ", 2);
            var ticks = new StringJoiner(" ");
            if (CronExpression.isValidExpression(parts[1])) {
                var expression = CronExpression.parse(parts[1]);
                var tick = expression.next(ZonedDateTime.parse(parts[0]));
                for (int found = 0; found < count && tick != null; found++) {
                    ticks.add(tick.toInstant().toString());
                    tick = expression.next(tick);
                }
            }
            System.out.println(ticks);
        });
    }
}
