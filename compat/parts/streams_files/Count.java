import java.io.File;
import java.util.Properties;
import java.util.concurrent.locks.LockSupport;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.streams.KafkaStreams;
import org.apache.kafka.streams.StreamsBuilder;
import org.apache.kafka.streams.kstream.Materialized;

/** The application of counting.py. Its arguments are the brokers and a state directory. */
public class Count {
    public static void main(String[] arguments) {
        var settings = new Properties();
        settings.put("application.id", "count");
        settings.put("bootstrap.servers", arguments[0]);
        settings.put("state.dir", arguments[1]);
        settings.put("processing.guarantee", "exactly_once_v2");
        settings.put("default.key.serde", Serdes.StringSerde.class);
        settings.put("default.value.serde", Serdes.StringSerde.class);
        // Without a cache, every count reaches the output and the changelog.
        settings.put("statestore.cache.max.bytes", "0");
        // Failover, purging and compaction must happen within the test.
        settings.put("session.timeout.ms", "10000");
        settings.put("repartition.purge.interval.ms", "2000");
        settings.put("topic.segment.ms", "5000");

        var builder = new StreamsBuilder();
        var counts = builder.<String, String>stream("words")
                .groupBy((key, word) -> word)
                .count(Materialized.as("totals"))
                .toStream()
                .mapValues(count -> count.toString());
        counts.to("counts");
        counts.foreach((word, count) -> {
            while (new File("hold").exists()) {
                LockSupport.parkNanos(20_000_000);
            }
        });

        var streams = new KafkaStreams(builder.build(), settings);
        streams.setStateListener((state, before) -> {
            if (state == KafkaStreams.State.ERROR) {
                Runtime.getRuntime().halt(1);
            } else if (state == KafkaStreams.State.RUNNING) {
                System.out.println("has joined");
            }
        });
        streams.start();
    }
}
