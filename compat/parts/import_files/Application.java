import java.nio.file.*;
import java.time.Duration;
import java.util.*;
import org.apache.kafka.clients.admin.*;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.*;

/**
 * The clients that move: `Application before|after BOOTSTRAP`. Before the move, the producers stop once the
 * file "stop" exists, and the consumer leaves its group once "leave" does.
 */
class Application {
    static final Duration POLL = Duration.ofMillis(100);
    static String bootstrap;
    static int sent;

    public static void main(String[] arguments) throws Exception {
        bootstrap = arguments[1];
        boolean before = arguments[0].equals("before");
        var settings = settings("group.id", "readers", "enable.auto.commit", "false",
            "isolation.level", "read_committed", "auto.offset.reset", before ? "earliest" : "none");
        try (var consumer = new KafkaConsumer<>(settings, new StringDeserializer(), new StringDeserializer());
            var transactional = producer("transactional.id", "writer")) {
            transactional.initTransactions();
            consumer.subscribe(List.of("mixed", "transactional"));
            if (before) {
                load(transactional, consumer);
            } else {
                transact(transactional, false);
                transact(transactional, true);
                while (consumer.assignment().isEmpty() || lags(consumer)) consume(consumer);
            }
        }
    }

    static void load(Producer<String, String> transactional, Consumer<String, String> consumer) throws Exception {
        var producers = List.of("none", "gzip", "snappy", "lz4", "zstd").stream()
            .map(codec -> producer("compression.type", codec)).toList();
        for (var producer : producers) {
            // Only these records are old enough to be compacted, so Kafka makes exactly one pass.
            send(producer, "compacted", 200, Duration.ofDays(1));
            send(producer, "mixed", 200, Duration.ZERO);
        }
        try (var admin = Admin.create(settings())) {
            var start = Map.of(new TopicPartition("mixed", 0), RecordsToDelete.beforeOffset(7));
            admin.deleteRecords(start).all().get();
        }
        for (int round = 0; !Files.exists(Path.of("stop")); round++) {
            consume(consumer);
            send(producers.get(round % producers.size()), "compacted", 5, Duration.ZERO);
            send(producers.get(round % producers.size()), "mixed", 30, Duration.ZERO);
            transact(transactional, round % 3 != 0);
        }
        // The log ends with offsets that no consumer sees.
        transact(transactional, false);
        producers.forEach(Producer::close);
        System.out.println("producers stopped");
        consumer.pause(consumer.assignment());
        while (!Files.exists(Path.of("leave"))) consume(consumer);
    }

    static boolean lags(Consumer<String, String> consumer) {
        return consumer.endOffsets(consumer.assignment()).entrySet().stream()
            .anyMatch(end -> consumer.position(end.getKey()) < end.getValue());
    }

    static void consume(Consumer<String, String> consumer) {
        var records = consumer.poll(POLL);
        for (var it : records) System.out.println("read " + it.topic() + " " + it.partition() + " " + it.offset());
        if (!records.isEmpty()) consumer.commitSync();
    }

    static void transact(Producer<String, String> producer, boolean commit) {
        producer.beginTransaction();
        send(producer, "transactional", 20, Duration.ZERO);
        if (commit) producer.commitTransaction();
        else producer.abortTransaction();
    }

    static void send(Producer<String, String> producer, String topic, int count, Duration age) {
        for (int end = sent + count; sent < end; sent++) {
            String key = "k" + (sent % 13 == 0 ? sent : sent % 50), value = sent % 11 == 0 ? null : "v" + sent;
            var record = new ProducerRecord<>(topic, null, System.currentTimeMillis() - age.toMillis(), key, value);
            record.headers().add("h", key.getBytes()).add("h", null);
            producer.send(record);
        }
        producer.flush();
    }

    static Producer<String, String> producer(String... pairs) {
        return new KafkaProducer<>(settings(pairs), new StringSerializer(), new StringSerializer());
    }

    static Map<String, Object> settings(String... pairs) {
        var settings = new HashMap<String, Object>(Map.of("bootstrap.servers", bootstrap));
        for (int at = 0; at < pairs.length; at += 2) settings.put(pairs[at], pairs[at + 1]);
        return settings;
    }
}
