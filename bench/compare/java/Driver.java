// Drives Kafka with kafka-clients. ../src/driver/mod.rs defines the protocol and the load.
//
// A lane sends its next batch from the callback of the previous one. That saves a thread switch per batch,
// and the sender thread finds whole batches without lingering.

import java.io.*;
import java.nio.ByteBuffer;
import java.time.Duration;
import java.util.*;
import java.util.concurrent.*;
import java.util.concurrent.atomic.*;
import java.util.stream.*;
import org.apache.kafka.clients.admin.*;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.errors.RetriableException;
import org.apache.kafka.common.errors.TopicExistsException;
import org.apache.kafka.common.serialization.*;

public final class Driver {
    static final int HEADER_BYTES = 16;
    static final int FILLER_OFFSETS = 1 << 20;
    static final byte[] POOL = new byte[2 * FILLER_OFFSETS];
    static final PrintStream REPLIES = System.out;
    static final ScheduledExecutorService TIMER = Executors.newSingleThreadScheduledExecutor();

    final Map<String, String> job = new HashMap<>();
    final List<String> topics;
    final int lanes, batch, bytes, batches, micros, period;
    final boolean transactional;
    final AtomicLongArray acknowledged;
    volatile long origin = System.nanoTime();

    public static void main(String[] arguments) throws IOException {
        System.setOut(System.err);
        new Random(1).nextBytes(POOL);
        var build = new Properties();
        build.load(Admin.class.getResourceAsStream("/kafka/kafka-version.properties"));
        REPLIES.println("Kafka and kafka-clients " + build.get("version") + " on Java " + Runtime.version());
        var input = new BufferedReader(new InputStreamReader(System.in));
        for (String line; (line = input.readLine()) != null; ) {
            try {
                new Driver(line).run();
            } catch (Exception error) {
                REPLIES.println("error " + error.toString().replace('\n', ' '));
            }
        }
        System.exit(0);
    }

    Driver(String line) {
        for (String word : line.split(" ")) {
            String[] pair = word.split("=", 2);
            job.put(pair[0], pair[1]);
        }
        topics = IntStream.range(0, number("topics")).mapToObj(n -> job.get("prefix") + n).toList();
        lanes = number("lanes");
        batch = number("batch");
        bytes = number("bytes");
        batches = number("batches");
        micros = number("micros");
        period = number("period");
        transactional = job.get("transactional").equals("true");
        acknowledged = new AtomicLongArray(topics.size());
    }

    int number(String name) {
        return Integer.parseInt(job.get(name));
    }

    long now() {
        return (System.nanoTime() - origin) / 1000 + 1;
    }

    static void reply(LongStream numbers) {
        REPLIES.println(numbers.mapToObj(Long::toString).collect(Collectors.joining(" ")));
    }

    static int filler(int lane, int sequence) {
        return (lane * 7919 + sequence * 1031) & (FILLER_OFFSETS - 1);
    }

    /** A system property such as -Dclient.batch.size=65536 overrides a setting, to try other tunings. */
    Properties settings(Map<String, ?> specific) {
        var settings = new Properties();
        settings.put("bootstrap.servers", job.get("addresses"));
        settings.put("send.buffer.bytes", -1);
        settings.put("receive.buffer.bytes", -1);
        settings.put("enable.metrics.push", false);
        settings.put("metric.reporters", "");
        settings.putAll(specific);
        for (String name : System.getProperties().stringPropertyNames()) {
            if (name.startsWith("client.")) settings.put(name.substring(7), System.getProperty(name));
        }
        return settings;
    }

    void run() throws Exception {
        switch (job.get("do")) {
            case "create" -> create();
            case "produce" -> {
                if (transactional) transact();
                else produce();
            }
            case "read" -> {
                var counts = Stream.of(job.get("counts").split(",")).mapToLong(Long::parseLong);
                reply(LongStream.of(read(counts.toArray(), null)));
            }
            case "delete" -> {
                try (var admin = Admin.create(settings(Map.of()))) {
                    admin.deleteTopics(topics).all().get();
                }
                reply(LongStream.empty());
            }
            default -> throw new IllegalArgumentException("unknown command");
        }
    }

    void create() throws Exception {
        short replicas = (short) job.get("addresses").split(",").length;
        try (var admin = Admin.create(settings(Map.of("retry.backoff.ms", 20)))) {
            // The controller would place replicas on a broker that is still fenced, outside the ISR.
            while (admin.describeCluster().nodes().get().size() < replicas) Thread.sleep(20);
            try {
                Map<String, String> flush =
                        job.get("fsync").equals("true") ? Map.of("flush.messages", "1") : Map.of();
                var wanted = topics.stream().map(name -> new NewTopic(name, 1, replicas).configs(flush));
                admin.createTopics(wanted.toList()).all().get();
            } catch (ExecutionException error) {
                if (!(error.getCause() instanceof TopicExistsException)) throw error;
            }
            // Only a leader that has opened its log answers this.
            var ends = new HashMap<TopicPartition, OffsetSpec>();
            topics.forEach(name -> ends.put(new TopicPartition(name, 0), OffsetSpec.latest()));
            while (true) {
                try {
                    admin.listOffsets(ends).all().get();
                    break;
                } catch (ExecutionException error) {
                    if (!(error.getCause() instanceof RetriableException)) throw error;
                    Thread.sleep(20);
                }
            }
        }
        reply(LongStream.empty());
    }

    void produce() throws Exception {
        var settings = settings(Map.of(
                "acks", "all",
                "linger.ms", job.get("tuning").equals("linger") ? 5 : 0,
                "batch.size", switch (job.get("tuning")) {
                    case "1m", "linger" -> 1_000_000;
                    case "128k" -> 131_072;
                    default -> batch == 1 ? 16_384 : 1_000_000;
                }));
        var serializer = new ByteArraySerializer();
        var producers = Stream.generate(() -> new KafkaProducer<>(settings, serializer, serializer))
                .limit(number("connections"))
                .toList();
        var all = IntStream.range(0, lanes)
                .mapToObj(id -> new Lane(id, producers.get(id % producers.size())))
                .toList();
        var threads = Executors.newCachedThreadPool();
        for (var primed : all.stream().map(lane -> threads.submit(lane::prime)).toList()) primed.get();
        reply(LongStream.of(producers.get(0).partitionsFor(topics.get(0)).get(0).leader().id()));
        origin = System.nanoTime();
        all.forEach(Lane::next);
        var deliveries = LongStream.builder();
        if (period > 0) read(new long[] {lanes * (1 + (long) batches * batch)}, deliveries);
        for (Lane lane : all) lane.done.get();
        reply(IntStream.range(0, topics.size()).mapToLong(acknowledged::get));
        producers.forEach(KafkaProducer::close);
        threads.shutdown();
        reply(period > 0 ? deliveries.build() : all.stream().flatMapToLong(lane -> lane.samples.build()));
    }

    void transact() throws Exception {
        // A commit ends the lingering, so each broker gets one request for each transaction.
        var settings = settings(Map.of("transactional.id", topics.get(0), "linger.ms", 100, "retry.backoff.ms", 1));
        try (var producer = new KafkaProducer<>(settings, new ByteArraySerializer(), new ByteArraySerializer())) {
            producer.initTransactions();
            configureTransactionLog();
            var lane = new Lane(0, producer);
            lane.commit();
            reply(LongStream.empty());
            origin = System.nanoTime();
            while ((lane.sent = now()) < micros) {
                lane.commit();
                lane.samples.add(lane.sent).add(now());
            }
            reply(IntStream.of(lane.sequences).asLongStream());
            reply(lane.samples.build());
        }
    }

    /** Makes Kafka's decisions as durable as the records. The first transactional producer creates this topic. */
    void configureTransactionLog() throws Exception {
        var log = new ConfigResource(ConfigResource.Type.TOPIC, "__transaction_state");
        var type = job.get("fsync").equals("true") ? AlterConfigOp.OpType.SET : AlterConfigOp.OpType.DELETE;
        var flush = new AlterConfigOp(new ConfigEntry("flush.messages", "1"), type);
        try (var admin = Admin.create(settings(Map.of()))) {
            if (admin.listTopics(new ListTopicsOptions().listInternal(true)).names().get().contains(log.name())) {
                admin.incrementalAlterConfigs(Map.of(log, List.of(flush))).all().get();
            }
        }
    }

    final class Lane implements Callback {
        final int id;
        final Producer<byte[], byte[]> producer;
        final int[] owned, sequences;
        // The producer copies a value before send returns.
        final ByteBuffer value = ByteBuffer.allocate(bytes);
        final AtomicInteger pending = new AtomicInteger();
        final LongStream.Builder samples = LongStream.builder();
        final CompletableFuture<Void> done = new CompletableFuture<>();
        int turn;
        long sent;

        Lane(int id, Producer<byte[], byte[]> producer) {
            this.id = id;
            this.producer = producer;
            owned = IntStream.iterate(id % topics.size(), n -> n < topics.size(), n -> n + lanes).toArray();
            sequences = new int[owned.length];
        }

        ProducerRecord<byte[], byte[]> record(int slot) {
            int sequence = sequences[slot]++;
            value.clear().putInt(id).putInt(sequence).putLong(sent);
            value.put(POOL, filler(id, sequence), bytes - HEADER_BYTES);
            return new ProducerRecord<>(topics.get(owned[slot]), 0, null, value.array());
        }

        Void prime() throws Exception {
            for (int slot = 0; slot < owned.length; slot++) {
                producer.send(record(slot)).get();
                acknowledged.incrementAndGet(owned[slot]);
            }
            return null;
        }

        void commit() {
            producer.beginTransaction();
            for (int slot = 0; slot < owned.length; slot++) producer.send(record(slot));
            producer.commitTransaction();
        }

        void next() {
            long now = now(), due = ((long) turn * lanes + id + 1) * period;
            if (turn == batches || now >= micros) done.complete(null);
            else if (due > now) TIMER.schedule(() -> send(now()), due - now, TimeUnit.MICROSECONDS);
            else send(period > 0 ? due : now);
        }

        void send(long time) {
            sent = time;
            int slot = turn % owned.length;
            pending.set(batch);
            for (int n = 0; n < batch; n++) producer.send(record(slot), this);
        }

        @Override
        public void onCompletion(RecordMetadata metadata, Exception error) {
            if (error != null) {
                done.completeExceptionally(error);
            } else if (pending.decrementAndGet() == 0) {
                samples.add(sent).add(now());
                acknowledged.addAndGet(owned[turn++ % owned.length], batch);
                next();
            }
        }
    }

    /** Verifies counts[n] records of topic n. Returns the microseconds from the first record to the last. */
    long read(long[] counts, LongStream.Builder deliveries) {
        var settings = settings(Map.of(
                "auto.offset.reset", "earliest",
                "isolation.level", transactional ? "read_committed" : "read_uncommitted",
                "max.poll.records", 10_000,
                // Closing waits for the last fetch.
                "fetch.max.wait.ms", 50));
        var deserializer = new ByteBufferDeserializer();
        try (var consumer = new KafkaConsumer<>(settings, deserializer, deserializer)) {
            consumer.assign(topics.stream().map(name -> new TopicPartition(name, 0)).toList());
            int[][] expected = new int[topics.size()][lanes];
            long first = 0;
            while (LongStream.of(counts).anyMatch(count -> count > 0)) {
                var records = consumer.poll(Duration.ofSeconds(30));
                // A poll may find only transaction markers.
                if (records.nextOffsets().isEmpty()) throw new IllegalStateException("acknowledged records are missing");
                if (first == 0) first = now();
                for (var partition : records.partitions()) {
                    int topic = topics.indexOf(partition.topic());
                    for (var record : records.records(partition)) {
                        ByteBuffer value = record.value();
                        int lane = value.getInt(), sequence = value.getInt();
                        long sent = value.getLong();
                        var filler = ByteBuffer.wrap(POOL, filler(lane, sequence), bytes - HEADER_BYTES);
                        if (sequence != expected[topic][lane]++ || !value.equals(filler)) {
                            throw new IllegalStateException("a record is corrupt or out of sequence");
                        }
                        counts[topic]--;
                        if (deliveries != null && sent > 0) deliveries.add(sent).add(now());
                    }
                }
            }
            return now() - first;
        }
    }
}
