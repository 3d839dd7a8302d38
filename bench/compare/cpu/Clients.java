// The loads of loads.py that need the Java client or a steady rate. Arguments are name=value words.
//
// It prints a line of JSON before and after the measured part, and each time waits for a line of input. It exits
// with 0 only if every reader got every record once, intact, and in its partition's order.

import java.io.*;
import java.time.Duration;
import java.util.*;
import java.util.concurrent.*;
import java.util.stream.*;
import org.apache.kafka.clients.admin.*;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.*;
import org.apache.kafka.common.errors.RetriableException;
import org.apache.kafka.common.serialization.*;

public final class Clients {
    static final int VALUE_BYTES = 1000, FILLER_OFFSETS = 1 << 16;
    static final Duration READ_TIMEOUT = Duration.ofMinutes(3);
    static final Map<String, String> ARGUMENTS = new HashMap<>();
    static final BufferedReader INPUT = new BufferedReader(new InputStreamReader(System.in));
    static final String FILLER = filler();

    final String topic = ARGUMENTS.get("topic");
    final List<TopicPartition> partitions =
            IntStream.range(0, number("partitions")).mapToObj(n -> new TopicPartition(topic, n)).toList();
    final List<Reader> readers = new ArrayList<>();
    final KafkaProducer<String, String> producer;
    int sent;

    public static void main(String[] words) throws Exception {
        Thread.setDefaultUncaughtExceptionHandler((thread, error) -> fail(error));
        for (String word : words) ARGUMENTS.put(word.split("=")[0], word.split("=", 2)[1]);
        var clients = new Clients();
        var admin = Admin.create(settings());
        clients.createTopic(admin);
        if (ARGUMENTS.containsKey("readers")) clients.follow();
        else clients.produce();
        for (var reader : clients.readers) reader.finish();
        admin.deleteTopics(List.of(clients.topic)).all().get();
        System.exit(0);
    }

    Clients() {
        var settings = settings();
        if (ARGUMENTS.containsKey("batch")) settings.put("batch.size", number("batch"));
        // The mean batch size must cover the whole run.
        settings.put("metrics.sample.window.ms", Integer.MAX_VALUE);
        producer = new KafkaProducer<>(settings, new StringSerializer(), new StringSerializer());
    }

    void createTopic(Admin admin) throws Exception {
        short replicas = (short) ARGUMENTS.get("bootstrap").split(",").length;
        admin.createTopics(List.of(new NewTopic(topic, partitions.size(), replicas))).all().get();
        // Only a leader that has opened its log answers this.
        var ends = partitions.stream().collect(Collectors.toMap(it -> it, it -> OffsetSpec.latest()));
        while (true) {
            try {
                admin.listOffsets(ends).all().get();
                break;
            } catch (ExecutionException error) {
                if (!(error.getCause() instanceof RetriableException)) throw error;
                Thread.sleep(100);
            }
        }
        for (var partition : partitions) send(partition.partition());
        producer.flush();
    }

    /** Writes as fast as possible, and reads only afterwards. */
    void produce() throws Exception {
        sendAtOnce(number("records") / 4);
        report();
        sendAtOnce(number("records"));
        report();
        readBack();
    }

    void readBack() {
        readers.add(new JavaReader("java", partitions.size()));
        readers.forEach(Thread::start);
    }

    /** Writes at a fixed rate to the first `busy` partitions, while readers follow the first `followed`. */
    void follow() throws Exception {
        int followed = number("followed");
        for (String kind : ARGUMENTS.get("readers").split(",")) {
            if (kind.isEmpty()) continue;
            readers.add(kind.equals("kcat") ? new KcatReader(followed) : new JavaReader(kind, followed));
        }
        readers.forEach(Thread::start);
        for (var reader : readers) reader.catchUp();
        sendSteadily(number("millis") / 2);
        report();
        sendSteadily(number("millis"));
        report();
        // Shows that idle readers were still following.
        send(0);
        if (readers.isEmpty()) readBack();
    }

    void sendAtOnce(int records) {
        for (int n = 0; n < records; n++) send(null);
        producer.flush();
    }

    void sendSteadily(long millis) throws Exception {
        long start = System.nanoTime();
        int rate = number("rate");
        for (long n = 0; n < rate * millis / 1000; n++) {
            TimeUnit.NANOSECONDS.sleep(start + n * 1_000_000_000 / rate - System.nanoTime());
            send(ThreadLocalRandom.current().nextInt(number("busy")));
        }
        TimeUnit.NANOSECONDS.sleep(start + millis * 1_000_000 - System.nanoTime());
        for (var reader : readers) reader.catchUp();
    }

    void send(Integer partition) {
        producer.send(new ProducerRecord<>(topic, partition, null, value(sent++)), (metadata, error) -> {
            if (error != null) fail(error);
        });
    }

    /** Prints the totals so far. */
    void report() throws IOException {
        var metrics = producer.metrics();
        double batches = metric(metrics, "byte-total") / metric(metrics, "batch-size-avg");
        double traffic = readers.stream().mapToDouble(Reader::traffic).sum();
        System.out.printf(Locale.ROOT, "{\"bytes\": %d, \"batches\": %.0f, \"traffic\": %.0f}%n",
                (long) sent * VALUE_BYTES, batches, traffic);
        if (INPUT.readLine() == null) throw new EOFException();
    }

    static double metric(Map<MetricName, ? extends Metric> metrics, String name) {
        return metrics.values().stream()
                .filter(it -> it.metricName().name().equals(name) && !it.metricName().tags().containsKey("node-id"))
                .map(it -> (Double) it.metricValue())
                .findAny()
                .orElseThrow();
    }

    static String value(int sequence) {
        String head = sequence + ":";
        int start = sequence * 1031 & (FILLER_OFFSETS - 1);
        return head + FILLER.substring(start, start + VALUE_BYTES - head.length());
    }

    static String filler() {
        byte[] random = new byte[FILLER_OFFSETS];
        new Random(1).nextBytes(random);
        return Base64.getEncoder().encodeToString(random);
    }

    static Map<String, Object> settings() {
        return new HashMap<>(Map.of("bootstrap.servers", ARGUMENTS.get("bootstrap"), "metric.reporters", ""));
    }

    static int number(String name) {
        return Integer.parseInt(ARGUMENTS.get(name));
    }

    static void fail(Throwable error) {
        error.printStackTrace();
        Runtime.getRuntime().halt(1);
    }

    abstract class Reader extends Thread {
        final BitSet seen = new BitSet();
        /** For each followed partition, the lowest sequence number that may come next. */
        final int[] lowest;
        volatile int received;
        volatile boolean isFinished;

        Reader(int followed) {
            lowest = new int[followed];
        }

        /** Bytes sent and received, or 0 if the client does not count them. */
        double traffic() {
            return 0;
        }

        void verify(int partition, String value) {
            int sequence = Integer.parseInt(value, 0, value.indexOf(':'), 10);
            if (seen.get(sequence) || sequence < lowest[partition] || !value.equals(value(sequence))) {
                throw new IllegalStateException("record " + sequence + " is repeated, out of order or corrupt");
            }
            seen.set(sequence);
            lowest[partition] = sequence + 1;
            received++;
        }

        void catchUp() throws Exception {
            // The other partitions have one record each.
            int expected = sent - (partitions.size() - lowest.length);
            long deadline = System.nanoTime() + READ_TIMEOUT.toNanos();
            while (received != expected) {
                if (System.nanoTime() > deadline) throw new TimeoutException("read " + received + " of " + expected);
                Thread.sleep(5);
            }
        }

        void finish() throws Exception {
            catchUp();
            isFinished = true;
        }
    }

    final class JavaReader extends Reader {
        final KafkaConsumer<String, String> consumer;

        JavaReader(String kind, int followed) {
            super(followed);
            var settings = settings();
            settings.put("auto.offset.reset", "earliest");
            if (kind.equals("group")) settings.put("group.id", topic + "-" + readers.size());
            consumer = new KafkaConsumer<>(settings, new StringDeserializer(), new StringDeserializer());
            if (kind.equals("group")) consumer.subscribe(List.of(topic));
            else consumer.assign(partitions.subList(0, followed));
        }

        @Override
        public void run() {
            try (consumer) {
                while (!isFinished) {
                    for (var record : consumer.poll(Duration.ofMillis(200))) verify(record.partition(), record.value());
                }
            }
        }

        @Override
        double traffic() {
            var metrics = consumer.metrics();
            return metric(metrics, "incoming-byte-total") + metric(metrics, "outgoing-byte-total");
        }

        @Override
        void finish() throws Exception {
            super.finish();
            join();
        }
    }

    /** Follows the first partition, or all. */
    final class KcatReader extends Reader {
        final Process kcat;

        KcatReader(int followed) throws IOException {
            super(followed);
            var command = new ProcessBuilder("kcat", "-Cqu", "-b", ARGUMENTS.get("bootstrap"), "-t", topic, "-f%p %s\n");
            if (followed == 1) command.command().add("-p0");
            kcat = command.redirectError(ProcessBuilder.Redirect.INHERIT).start();
        }

        @Override
        public void run() {
            kcat.inputReader().lines().map(line -> line.split(" ")).forEach(it -> verify(Integer.parseInt(it[0]), it[1]));
        }

        @Override
        void finish() throws Exception {
            super.finish();
            // Unlike the process's own method, this leaves its output open.
            kcat.toHandle().destroyForcibly();
            join();
        }
    }
}
