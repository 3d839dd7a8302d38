import java.time.Duration;
import java.util.*;
import java.util.concurrent.*;
import java.util.function.Function;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.common.*;
import org.apache.kafka.common.serialization.*;

/**
 * A consumer and two share consumers with default settings meet the corrupt batches of lost_records.rs. The arguments
 * are the broker's address, and the command that accepts the loss.
 */
class LostRecords {
    static final Set<String> BEFORE = Set.of("before-0", "before-1", "middle-1", "after-1", "before-2");
    static final Set<String> AFTER = Set.of("after-0", "after-2");

    public static void main(String[] arguments) throws Exception {
        Thread main = Thread.currentThread();
        CompletableFuture.delayedExecutor(2, TimeUnit.MINUTES).execute(main::interrupt);
        var text = new StringDeserializer();
        Map<String, Object> plain = Map.of("bootstrap.servers", arguments[0]);
        Map<String, Object> shared = Map.of("bootstrap.servers", arguments[0], "group.id", "workers");
        Map<String, Object> ordered = Map.of("bootstrap.servers", arguments[0], "group.id", "ordered");
        try (var consumer = new KafkaConsumer<>(plain, text, text);
                var worker = new KafkaShareConsumer<>(shared, text, text);
                var orderedWorker = new KafkaShareConsumer<>(ordered, text, text)) {
            consumer.assign(List.of(0, 1, 2).stream().map(number -> new TopicPartition("t", number)).toList());
            consumer.seekToBeginning(List.of());
            worker.subscribe(List.of("t"));
            orderedWorker.subscribe(List.of("t"));
            expect(consumer::poll, BEFORE, 2);
            expect(worker::poll, BEFORE, 2);
            expect(orderedWorker::poll, BEFORE, 2);

            var accept = new ProcessBuilder(List.of(arguments).subList(1, arguments.length)).inheritIO();
            if (accept.start().waitFor() != 0) throw new AssertionError("the loss was not accepted");
            expect(consumer::poll, AFTER, 0);
            expect(worker::poll, AFTER, 0);
            expect(orderedWorker::poll, AFTER, 0);
        }
    }

    /** Polls until it has exactly these values, and at least this many errors. */
    static void expect(Function<Duration, ConsumerRecords<String, String>> poll, Set<String> values, int errorsMin) {
        Set<String> read = new HashSet<>();
        int errors = 0;
        while (!read.equals(values) || errors < errorsMin) {
            try {
                poll.apply(Duration.ofMillis(200)).forEach(record -> read.add(record.value()));
            } catch (KafkaException error) {
                if (!String.valueOf(error.getMessage()).contains("corrupt message")) {
                    throw new AssertionError("read " + read + " with " + errors + " errors", error);
                }
                errors++;
            }
            if (!values.containsAll(read)) throw new AssertionError("read " + read + " instead of " + values);
        }
    }
}
