// Runs the classes behind kafka-producer-perf-test.sh and kafka-consumer-perf-test.sh, unchanged. They share the
// driver's JVM and client settings, so that only the load generator differs.

import java.io.*;
import java.nio.file.*;
import java.util.*;
import java.util.regex.Pattern;
import java.util.stream.LongStream;
import org.apache.kafka.tools.*;

final class KafkaTools {
    interface Tool {
        void main(String[] arguments) throws Exception;
    }

    static LongStream backlog(Job job) throws Exception {
        // With --record-size, the tool would spend its time drawing a random number for each byte.
        Path payload = Files.createTempFile("payload", null);
        try {
            Files.writeString(payload, Base64.getEncoder().encodeToString(Load.POOL).substring(0, job.bytes));
            String written = run(ProducerPerformance::main, job, job.producerSettings(),
                    "--throughput", "-1", "--payload-file", payload.toString());
            String read = run(ConsumerPerformance::main, job, job.consumerSettings(), "--timeout", "30000");
            // The consumer's last column is its rate without the time to join a group.
            return LongStream.of(find(job.text("records") + " records sent, (\\d+).*99.9th", written),
                    find(", (\\d+)\\.\\d+\\s*\\z", read));
        } finally {
            Files.delete(payload);
        }
    }

    static String run(Tool tool, Job job, Map<String, Object> settings, String... options) throws Exception {
        Path file = Files.createTempFile("settings", null);
        var arguments = new ArrayList<>(List.of(options));
        arguments.addAll(List.of("--bootstrap-server", job.text("addresses"), "--topic", job.topics.get(0),
                "--num-records", job.text("records"), "--command-config", file.toString()));
        var output = new ByteArrayOutputStream();
        Locale.setDefault(Locale.ROOT);
        System.setOut(new PrintStream(output));
        try {
            Files.write(file, settings.entrySet().stream().map(Object::toString).toList());
            tool.main(arguments.toArray(String[]::new));
        } finally {
            System.setOut(System.err);
            System.err.print(output);
            Files.delete(file);
        }
        return output.toString();
    }

    static long find(String pattern, String output) {
        var matcher = Pattern.compile(pattern).matcher(output);
        if (output.contains("WARNING") || !matcher.find()) throw new IllegalStateException(output);
        return Long.parseLong(matcher.group(1));
    }
}
