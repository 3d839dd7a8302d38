// A consumer that reads a job's old records once, as fast as it can. It runs in a JVM of its own, so that its garbage
// does not pause the producers whose latency is measured.

import java.time.Duration;
import java.util.*;
import java.util.stream.LongStream;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.common.serialization.ByteBufferDeserializer;

final class Backfill {
    static LongStream run(Job job) {
        var values = new ByteBufferDeserializer();
        try (var consumer = new KafkaConsumer<>(job.consumerSettings(), values, values)) {
            consumer.assign(job.partitions);
            consumer.beginningOffsets(job.partitions).forEach(consumer::seek);
            var ends = consumer.endOffsets(job.partitions);
            Driver.reply(LongStream.empty());
            long deadline = System.nanoTime() + job.number("micros") * 1000L;
            long bytes = 0;
            while (System.nanoTime() < deadline && consumer.paused().size() < ends.size()) {
                var records = consumer.poll(Duration.ofMillis(100));
                for (var record : records) bytes += record.value().remaining();
                for (var partition : records.partitions()) {
                    if (consumer.position(partition) >= ends.get(partition)) consumer.pause(List.of(partition));
                }
            }
            // Closing can wait for a fetch, which must not count as reading time.
            Driver.reply(LongStream.of(bytes));
        }
        return LongStream.empty();
    }
}
