import java.nio.ByteBuffer;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.*;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.atomic.AtomicLongArray;
import org.apache.kafka.clients.admin.*;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.KafkaException;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.*;

/**
 * One client of each kind that depends on a vnode. Prints a line of JSON twice a second, with what has happened since
 * the last one.
 *
 * <p>The arguments are the brokers, the number of topics, the records per second, and a file whose creation ends the
 * run. Many topics, groups and transactional ids make sure that every vnode has some.
 */
public class Bystanders {
    static final int GROUPS = 4;
    static final int TRANSACTIONAL_IDS = 4;
    static final int VALUE_BYTES = 1000;
    static final int TICK_MS = 500;
    static final int WORK_MS = 100;
    static final int CREATION_INTERVAL_MS = 500;
    static final int CATCH_UP_SECONDS = 60;
    static final String QUEUE = "queue";
    static final String OUTPUT = "output";

    static String bootstrap;
    static final List<String> topics = new ArrayList<>();
    static volatile boolean isProducing = true;

    static AtomicLongArray sent;
    /** The number of each topic's next record, as the first group expects it. */
    static AtomicLongArray expected;
    static final Map<String, Long> counts = new TreeMap<>();
    static final Map<String, Long> longestMs = new TreeMap<>();

    interface Task {
        void run() throws Exception;
    }

    public static void main(String[] arguments) throws Exception {
        bootstrap = arguments[0];
        for (int index = 0; index < Integer.parseInt(arguments[1]); index++) topics.add("events-" + index);
        int rate = Integer.parseInt(arguments[2]);
        Path stop = Path.of(arguments[3]);
        sent = new AtomicLongArray(topics.size());
        expected = new AtomicLongArray(topics.size());
        prepare();

        Thread sender = start(() -> produce(rate));
        for (int index = 0; index < GROUPS; index++) {
            int group = index;
            start(() -> consume(group));
        }
        for (int index = 0; index < TRANSACTIONAL_IDS; index++) {
            String id = "transactions-" + index;
            start(() -> transact(id));
        }
        start(Bystanders::work);
        start(Bystanders::createTopics);
        while (!Files.exists(stop)) {
            Thread.sleep(TICK_MS);
            report();
        }

        isProducing = false;
        sender.join();
        long deadline = System.nanoTime() + Duration.ofSeconds(CATCH_UP_SECONDS).toNanos();
        while (unread() > 0 && System.nanoTime() < deadline) Thread.sleep(TICK_MS);
        count("misplaced", unread());
        report();
        System.exit(0);
    }

    static Thread start(Task task) {
        Thread thread = new Thread(() -> {
            try {
                task.run();
            } catch (Exception error) {
                error.printStackTrace();
                Runtime.getRuntime().halt(1);
            }
        });
        thread.start();
        return thread;
    }

    /** With fresh metadata, no node has to redirect a client after a partition has moved. */
    static Map<String, Object> settings(Map<String, Object> own) {
        Map<String, Object> all = new HashMap<>(own);
        all.put("bootstrap.servers", bootstrap);
        all.put("metadata.max.age.ms", 3000);
        return all;
    }

    static NewTopic singlePartition(String name) {
        return new NewTopic(name, Optional.of(1), Optional.empty());
    }

    static void prepare() throws Exception {
        try (Admin admin = Admin.create(settings(Map.of()))) {
            List<NewTopic> wanted = new ArrayList<>(List.of(singlePartition(OUTPUT)));
            for (String topic : topics) wanted.add(singlePartition(topic));
            admin.createTopics(wanted).all().get();
        }
    }

    /** Pipelines without idempotence or retries, so that every error fails a send. */
    static void produce(int rate) throws Exception {
        var own = settings(Map.of("enable.idempotence", false, "retries", 0, "linger.ms", 0));
        var producer = new KafkaProducer<>(own, new ByteArraySerializer(), new ByteArraySerializer());
        for (String topic : topics) producer.partitionsFor(topic);
        while (isProducing) {
            for (int index = 0; index < topics.size(); index++) {
                byte[] value = ByteBuffer.allocate(VALUE_BYTES).putLong(sent.getAndIncrement(index)).array();
                long start = System.nanoTime();
                producer.send(new ProducerRecord<>(topics.get(index), value), (stored, error) -> {
                    if (error != null) fail("send", error);
                    time("send", start);
                });
            }
            Thread.sleep(1000L * topics.size() / rate);
        }
        producer.flush();
    }

    /** The only member of its group, which commits after every poll. The groups take turns in the two protocols. */
    static void consume(int group) throws Exception {
        var own = settings(Map.of(
                "group.id", "group-" + group,
                "group.protocol", group % 2 == 0 ? "classic" : "consumer",
                "auto.offset.reset", "earliest",
                "enable.auto.commit", false,
                "max.poll.records", 10_000));
        var consumer = new KafkaConsumer<>(own, new ByteArrayDeserializer(), new ByteArrayDeserializer());
        consumer.subscribe(topics, new ConsumerRebalanceListener() {
            public void onPartitionsRevoked(Collection<TopicPartition> partitions) {
                count("rebalances", 1);
            }

            public void onPartitionsAssigned(Collection<TopicPartition> partitions) {
                count("rebalances", 1);
            }
        });
        while (true) {
            var records = consumer.poll(Duration.ofSeconds(1));
            if (records.isEmpty()) continue;
            if (group == 0) records.forEach(Bystanders::checkOrder);
            long start = System.nanoTime();
            try {
                consumer.commitSync();
            } catch (KafkaException error) {
                fail("commit", error);
            }
            time("commit", start);
            count("commits of group " + group, 1);
            Thread.sleep(WORK_MS);
        }
    }

    static void checkOrder(ConsumerRecord<byte[], byte[]> record) {
        long number = ByteBuffer.wrap(record.value()).getLong();
        if (expected.getAndSet(topics.indexOf(record.topic()), number + 1) != number) count("misplaced", 1);
    }

    static long unread() {
        long total = 0;
        for (int index = 0; index < topics.size(); index++) total += sent.get(index) - expected.get(index);
        return total;
    }

    static void transact(String id) throws Exception {
        var own = settings(Map.of("transactional.id", id));
        var producer = new KafkaProducer<>(own, new ByteArraySerializer(), new ByteArraySerializer());
        producer.initTransactions();
        while (isProducing) {
            long start = System.nanoTime();
            try {
                producer.beginTransaction();
                producer.send(new ProducerRecord<>(OUTPUT, new byte[VALUE_BYTES]));
                producer.commitTransaction();
            } catch (KafkaException error) {
                fail("transaction", error);
                producer.abortTransaction();
            }
            time("transaction", start);
            Thread.sleep(2 * WORK_MS);
        }
    }

    /** A share consumer, which holds each poll's records for a while and then accepts them. */
    static void work() throws Exception {
        var own = settings(Map.of("group.id", QUEUE));
        var consumer = new KafkaShareConsumer<>(own, new ByteArrayDeserializer(), new ByteArrayDeserializer());
        consumer.subscribe(topics);
        Map<String, BitSet> seen = new HashMap<>();
        while (true) {
            for (var record : consumer.poll(Duration.ofSeconds(1))) {
                BitSet offsets = seen.computeIfAbsent(record.topic(), topic -> new BitSet());
                count(offsets.get((int) record.offset()) ? "redelivered" : "delivered", 1);
                offsets.set((int) record.offset());
            }
            Thread.sleep(WORK_MS);
        }
    }

    static void createTopics() throws Exception {
        Admin admin = Admin.create(settings(Map.of()));
        for (int number = 0; isProducing; number++) {
            long start = System.nanoTime();
            try {
                admin.createTopics(List.of(singlePartition("new-" + number))).all().get();
            } catch (ExecutionException error) {
                fail("creation", error);
            }
            time("creation", start);
            Thread.sleep(CREATION_INTERVAL_MS);
        }
    }

    static void fail(String what, Exception error) {
        System.err.println(System.currentTimeMillis() + ": a " + what + " failed: " + error);
        count("failed " + what, 1);
    }

    static synchronized void count(String what, long more) {
        counts.merge(what, more, Long::sum);
    }

    static synchronized void time(String what, long startNanos) {
        longestMs.merge(what, (System.nanoTime() - startNanos) / 1_000_000, Math::max);
    }

    static synchronized void report() {
        String format = "{\"at\":%s,\"counts\":%s,\"longest_ms\":%s}";
        System.out.println(String.format(format, System.currentTimeMillis() / 1e3, take(counts), take(longestMs)));
    }

    static String take(Map<String, Long> figures) {
        StringJoiner json = new StringJoiner(",", "{", "}");
        figures.forEach((name, value) -> json.add("\"" + name + "\":" + value));
        figures.clear();
        return json.toString();
    }
}
