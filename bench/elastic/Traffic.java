import java.nio.ByteBuffer;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.*;
import java.util.concurrent.atomic.*;
import java.util.concurrent.locks.LockSupport;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.*;

/**
 * Idempotent producers and a consumer group, which checks every record. Prints a line of JSON twice a second.
 *
 * <p>The arguments are the brokers, the topic, its partitions, the records per second, the exponent of the keys'
 * Zipf distribution, and a file whose creation ends the run. Any further ones are the only partitions to write to. Each
 * key has one producer, which numbers its records.
 */
public class Traffic {
    static final int PRODUCERS = 2;
    static final int CONSUMERS = 3;
    static final int KEYS = 1000;
    static final int VALUE_BYTES = 1000;
    static final int TICK_MS = 500;
    static final int NAP_NANOS = 2_000_000;
    static final int CATCH_UP_SECONDS = 60;

    static String bootstrap;
    static String topic;
    static List<Integer> chosenPartitions;
    static volatile boolean isProducing = true;

    static final AtomicLongArray sent = new AtomicLongArray(KEYS);
    static final AtomicLong failed = new AtomicLong();
    static final AtomicLong rebalances = new AtomicLong();
    static final Latencies acknowledgements = new Latencies();
    static final Latencies deliveries = new Latencies();
    static AtomicLongArray partitionBytes;
    static Checker checker;

    static class Latencies {
        private final List<Long> micros = new ArrayList<>();

        synchronized void addSince(long startNanos) {
            micros.add((System.nanoTime() - startNanos) / 1000);
        }

        /** The 99th percentile and the maximum since the last call, in milliseconds. */
        synchronized String take() {
            if (micros.isEmpty()) return "null";
            Collections.sort(micros);
            double p99 = micros.get(micros.size() * 99 / 100) / 1e3;
            double max = micros.get(micros.size() - 1) / 1e3;
            micros.clear();
            return "{\"p99\":" + p99 + ",\"max\":" + max + "}";
        }
    }

    static class Checker {
        private final BitSet[] seen = new BitSet[KEYS];
        private final long[] nextOffsets;
        private long read;
        private long duplicated;
        private long reordered;

        Checker(int partitions) {
            Arrays.setAll(seen, key -> new BitSet());
            nextOffsets = new long[partitions];
        }

        synchronized void check(ConsumerRecord<Integer, byte[]> record) {
            // After a rebalance, a group reads again what it had not committed. The log has it only once.
            if (record.offset() < nextOffsets[record.partition()]) return;
            nextOffsets[record.partition()] = record.offset() + 1;
            ByteBuffer value = ByteBuffer.wrap(record.value());
            int number = (int) value.getLong();
            deliveries.addSince(value.getLong());
            BitSet numbers = seen[record.key()];
            if (numbers.get(number)) {
                duplicated++;
                return;
            }
            if (number < numbers.length()) reordered++;
            numbers.set(number);
            read++;
        }

        synchronized long missing() {
            long total = 0;
            for (int key = 0; key < KEYS; key++) total += sent.get(key);
            return total - read;
        }

        synchronized String summary() {
            String format = "{\"read\":%s,\"missing\":%s,\"duplicated\":%s,\"reordered\":%s}";
            return String.format(format, read, missing(), duplicated, reordered);
        }
    }

    public static void main(String[] arguments) throws Exception {
        Thread.setDefaultUncaughtExceptionHandler((thread, error) -> {
            error.printStackTrace();
            Runtime.getRuntime().halt(1);
        });
        bootstrap = arguments[0];
        topic = arguments[1];
        int partitions = Integer.parseInt(arguments[2]);
        double rate = Double.parseDouble(arguments[3]);
        double skew = Double.parseDouble(arguments[4]);
        Path stop = Path.of(arguments[5]);
        chosenPartitions = Arrays.stream(arguments).skip(6).map(Integer::valueOf).toList();
        partitionBytes = new AtomicLongArray(partitions);
        checker = new Checker(partitions);

        for (int index = 0; index < CONSUMERS; index++) new Thread(Traffic::consume).start();
        List<Producer<Integer, byte[]>> producers = new ArrayList<>();
        List<Thread> senders = new ArrayList<>();
        for (int index = 0; index < PRODUCERS; index++) {
            Map<String, Object> settings =
                    Map.of("bootstrap.servers", bootstrap, "linger.ms", 20, "batch.size", 131072);
            var producer = new KafkaProducer<>(settings, new IntegerSerializer(), new ByteArraySerializer());
            int firstKey = index;
            producers.add(producer);
            senders.add(new Thread(() -> produce(producer, firstKey, rate, skew)));
        }
        for (Thread sender : senders) sender.start();
        while (!Files.exists(stop)) {
            Thread.sleep(TICK_MS);
            report(producers);
        }

        isProducing = false;
        for (Thread sender : senders) sender.join();
        long deadline = System.nanoTime() + Duration.ofSeconds(CATCH_UP_SECONDS).toNanos();
        while (checker.missing() > 0 && System.nanoTime() < deadline) Thread.sleep(TICK_MS);
        // A duplicate may follow the last record.
        Thread.sleep(TICK_MS);
        report(producers);
        System.out.println(checker.summary());
        System.exit(0);
    }

    /** Sends its keys' part of `rate` on a fixed schedule, so that a pause counts for all that it delays. */
    static void produce(Producer<Integer, byte[]> producer, int firstKey, double rate, double skew) {
        double allWeights = 0;
        double ownWeights = 0;
        TreeMap<Double, Integer> keys = new TreeMap<>();
        for (int key = 0; key < KEYS; key++) {
            double weight = Math.pow(key + 1, -skew);
            allWeights += weight;
            if (key % PRODUCERS == firstKey) {
                keys.put(ownWeights, key);
                ownWeights += weight;
            }
        }
        long intervalNanos = (long) (1e9 * allWeights / (rate * ownWeights));
        Random random = new Random(firstKey);
        producer.partitionsFor(topic);
        for (long due = System.nanoTime(); isProducing; due += intervalNanos) {
            while (due > System.nanoTime()) LockSupport.parkNanos(NAP_NANOS);
            send(producer, keys.floorEntry(random.nextDouble() * ownWeights).getValue(), due);
        }
        producer.flush();
    }

    static void send(Producer<Integer, byte[]> producer, int key, long dueNanos) {
        byte[] value = ByteBuffer.allocate(VALUE_BYTES).putLong(sent.getAndIncrement(key)).putLong(dueNanos).array();
        Integer partition = chosenPartitions.isEmpty() ? null : chosenPartitions.get(key % chosenPartitions.size());
        producer.send(new ProducerRecord<>(topic, partition, key, value), (stored, error) -> {
            if (error != null) {
                failed.incrementAndGet();
                System.err.println("a send failed: " + error);
                return;
            }
            acknowledgements.addSince(dueNanos);
            partitionBytes.addAndGet(stored.partition(), VALUE_BYTES);
        });
    }

    static void consume() {
        Map<String, Object> settings =
                Map.of("bootstrap.servers", bootstrap, "group.id", "elastic", "auto.offset.reset", "earliest");
        var consumer = new KafkaConsumer<>(settings, new IntegerDeserializer(), new ByteArrayDeserializer());
        consumer.subscribe(List.of(topic), new ConsumerRebalanceListener() {
            public void onPartitionsRevoked(Collection<TopicPartition> partitions) {}

            public void onPartitionsAssigned(Collection<TopicPartition> partitions) {
                rebalances.incrementAndGet();
            }
        });
        while (true) {
            for (var record : consumer.poll(Duration.ofSeconds(1))) checker.check(record);
        }
    }

    /** The counts are totals since the start. */
    static void report(List<Producer<Integer, byte[]>> producers) {
        double retried = 0;
        for (var producer : producers) {
            for (var metric : producer.metrics().values()) {
                boolean isTotal = metric.metricName().group().equals("producer-metrics");
                if (isTotal && metric.metricName().name().equals("record-retry-total")) {
                    retried += (Double) metric.metricValue();
                }
            }
        }
        String format = "{\"at\":%s,\"acknowledged\":%s,\"delivered\":%s,\"failed\":%s,\"retried\":%s,"
                + "\"rebalances\":%s,\"bytes\":%s}";
        double now = System.currentTimeMillis() / 1e3;
        System.out.println(String.format(
                format, now, acknowledgements.take(), deliveries.take(), failed, retried, rebalances, partitionBytes));
    }
}
