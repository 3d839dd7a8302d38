import java.time.Duration;
import java.util.*;
import java.util.concurrent.*;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.*;
import org.apache.kafka.streams.*;
import org.apache.kafka.streams.kstream.*;

/** A consumer that stores its own offset, and Streams with its old state directory. mod.rs starts the broker. */
class AfterRestore {
    static final String BOOTSTRAP = System.getenv("BOOTSTRAP");
    static final TopicPartition INPUT = new TopicPartition("input", 0);

    public static void main(String[] arguments) throws Exception {
        CompletableFuture.delayedExecutor(3, TimeUnit.MINUTES).execute(Thread.currentThread()::interrupt);
        malachi("topic create input --partitions 1", "");
        write(5);
        equal(count(5), List.of(1L, 2L, 3L, 4L, 5L));
        malachi("backup create backup", "");
        write(3);
        equal(count(3), List.of(6L, 7L, 8L));
        for (String topic : List.of("input", "counter-counts-changelog")) {
            malachi("topic delete " + topic + " --purge --force --yes", "");
        }
        malachi("restore backup --force", "");

        try (var early = consumerAt(8)) {
            while (early.position(INPUT) == 8) equal(early.poll(Duration.ofMillis(50)).count(), 0);
            write(5);
            read(early, 5);
        }
        try (var late = consumerAt(8)) {
            read(late, 5);
        }
        // The state directory has counted the three lost records.
        equal(count(5), List.of(6L, 7L, 8L, 9L, 10L));
    }

    static void write(int records) throws Exception {
        malachi("produce input -k key", "value\n".repeat(records));
    }

    static Consumer<String, String> consumerAt(long offset) {
        Map<String, Object> settings = Map.of("bootstrap.servers", BOOTSTRAP);
        var consumer = new KafkaConsumer<>(settings, new StringDeserializer(), new StringDeserializer());
        consumer.assign(List.of(INPUT));
        consumer.seek(INPUT, offset);
        return consumer;
    }

    static void read(Consumer<String, String> consumer, int expected) {
        long end = consumer.endOffsets(List.of(INPUT)).get(INPUT);
        int records = 0;
        while (consumer.position(INPUT) < end) records += consumer.poll(Duration.ofMillis(50)).count();
        equal(records, expected);
    }

    /** Runs the application until it has counted this many records, and returns the count after each. */
    static List<Long> count(int records) throws Exception {
        var counts = new LinkedBlockingQueue<Long>();
        var builder = new StreamsBuilder();
        builder.stream("input", Consumed.with(Serdes.String(), Serdes.String()))
            .groupByKey()
            .count(Materialized.as("counts"))
            .toStream()
            .foreach((key, count) -> counts.add(count));
        var settings = new Properties();
        settings.putAll(Map.of(
            "bootstrap.servers", BOOTSTRAP,
            "application.id", "counter",
            "state.dir", "state",
            "statestore.cache.max.bytes", "0",
            // No fetch is answered this soon, as on a new connection with TLS and a login.
            "poll.ms", "1",
            // The next run then takes this one's place at once.
            "group.instance.id", "only"));
        List<Long> found = new ArrayList<>();
        try (var streams = new KafkaStreams(builder.build(), settings)) {
            streams.start();
            while (found.size() < records) found.add(counts.take());
        }
        return found;
    }

    static void malachi(String line, String input) throws Exception {
        var command = new ProcessBuilder(System.getenv("MALACHI"));
        command.command().addAll(List.of(line.split(" ")));
        Process process = command.inheritIO().redirectInput(ProcessBuilder.Redirect.PIPE).start();
        try (var stdin = process.getOutputStream()) {
            stdin.write(input.getBytes());
        }
        equal(process.waitFor(), 0);
    }

    static void equal(Object actual, Object expected) {
        if (!Objects.equals(actual, expected)) throw new AssertionError(actual + ", expected " + expected);
    }
}
