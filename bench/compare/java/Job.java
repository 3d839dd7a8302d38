// A command's fields, and the clients' settings. These depend on the load, and never on the broker.

import java.util.*;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.ByteArraySerializer;

final class Job {
    private final Map<String, String> fields = new HashMap<>();
    final List<String> topics = new ArrayList<>();
    final List<TopicPartition> partitions = new ArrayList<>();
    final int lanes, batch, bytes, period, behind;
    final boolean transactional, keyed;

    Job(String line) {
        for (String word : line.split(" ")) {
            String[] pair = word.split("=", 2);
            fields.put(pair[0], pair[1]);
        }
        for (int topic = 0; topic < number("topics"); topic++) {
            topics.add(text("prefix") + topic);
            for (int n = 0; n < number("partitions"); n++) partitions.add(new TopicPartition(topics.get(topic), n));
        }
        lanes = number("lanes");
        batch = number("batch");
        bytes = number("bytes");
        period = number("period");
        behind = number("behind");
        transactional = text("transactional").equals("true");
        keyed = number("partitions") > 1;
    }

    String text(String name) {
        return fields.get(name);
    }

    int number(String name) {
        return Integer.parseInt(text(name));
    }

    Map<String, Object> settings() {
        return new HashMap<>(Map.of(
                "bootstrap.servers", text("addresses"),
                "send.buffer.bytes", -1,
                "receive.buffer.bytes", -1,
                "enable.metrics.push", false,
                "metric.reporters", ""));
    }

    Map<String, Object> producerSettings() {
        var settings = settings();
        settings.putAll(Map.of("acks", "all", "batch.size", number("buffer"), "linger.ms", number("linger")));
        return settings;
    }

    Map<String, Object> consumerSettings() {
        var settings = settings();
        settings.put("isolation.level", transactional ? "read_committed" : "read_uncommitted");
        // A large poll would take a lagging consumer well ahead of its place.
        if (behind == 0) settings.put("max.poll.records", 10_000);
        return settings;
    }

    KafkaProducer<byte[], byte[]> producer(Map<String, ?> overrides) {
        var settings = producerSettings();
        settings.putAll(overrides);
        return new KafkaProducer<>(settings, new ByteArraySerializer(), new ByteArraySerializer());
    }
}
