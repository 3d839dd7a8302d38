// Drives either broker with kafka-clients. ../src/driver/mod.rs defines the protocol and the load.

import java.io.*;
import java.util.Properties;
import java.util.stream.*;
import org.apache.kafka.clients.admin.Admin;

public final class Driver {
    static final PrintStream REPLIES = System.out;

    public static void main(String[] arguments) throws IOException {
        System.setOut(System.err);
        var build = new Properties();
        build.load(Admin.class.getResourceAsStream("/kafka/kafka-version.properties"));
        REPLIES.println("Kafka " + build.get("version") + " on Java " + Runtime.version());
        var input = new BufferedReader(new InputStreamReader(System.in));
        for (String line; (line = input.readLine()) != null; ) {
            try {
                reply(run(new Job(line)));
            } catch (Exception error) {
                Throwable cause = error;
                while (cause.getCause() != null) cause = cause.getCause();
                REPLIES.println("error " + cause.toString().replace('\n', ' '));
            }
        }
        System.exit(0);
    }

    static LongStream run(Job job) throws Exception {
        return switch (job.text("do")) {
            case "load" -> new Load(job).steadyState();
            case "backlog" -> new Load(job).backlog();
            case "backfill" -> Backfill.run(job);
            case "tools" -> KafkaTools.backlog(job);
            default -> {
                try (var admin = Admin.create(job.settings())) {
                    yield new Topics(job, admin).run();
                }
            }
        };
    }

    static void reply(LongStream numbers) {
        REPLIES.println(numbers.mapToObj(Long::toString).collect(Collectors.joining(" ")));
    }
}
