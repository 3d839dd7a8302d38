// The loads of main.py. Those with keys are in KeyOrder.java.
//
// Arguments: BOOTSTRAP MEASURE BROKER KIND RECORDS SECONDS [COMMAND...]. With the command of librdkafka_worker.py, the
// share groups' workers poll through that instead of Java's client.
//
// It prints its figures as one line of JSON. It exits with 0 only if every record that it wrote came back intact,
// and from an ordered group only after the earlier records of its key.

import java.io.IOException;
import java.time.Duration;
import java.util.*;
import java.util.concurrent.*;
import java.util.concurrent.atomic.*;
import java.util.function.BooleanSupplier;
import java.util.function.IntFunction;
import java.util.stream.*;
import org.apache.kafka.clients.admin.*;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.errors.RebalanceInProgressException;
import org.apache.kafka.common.errors.RetriableException;
import org.apache.kafka.common.serialization.*;

public final class Queues {
    static final int VALUE_BYTES = 1000;
    static final int FILLER_OFFSETS = 1 << 16;
    static final String FILLER = filler();
    static final int JOB_MILLIS = 50;
    /** The records whose keys begin with this are not due before the run is over. */
    static final String SCHEDULED_KEYS = "scheduled-";
    static final String TIME_HEADER = "deliver-at";
    static final Duration POLL = Duration.ofMillis(200);
    static final Duration TIMEOUT = Duration.ofMinutes(5);
    static final Map<String, Double> FIGURES = new LinkedHashMap<>();
    static String bootstrap;
    static boolean isKafka;
    static boolean isShare;
    static boolean isOrdered;
    static int records;
    static int seconds;
    static List<String> librdkafka;

    public static void main(String[] words) throws Exception {
        Thread.setDefaultUncaughtExceptionHandler((thread, error) -> fail(error));
        bootstrap = words[0];
        isKafka = words[2].equals("Kafka");
        isOrdered = words[3].equals("ordered");
        isShare = isOrdered || words[3].equals("share");
        records = Integer.parseInt(words[4]);
        seconds = Integer.parseInt(words[5]);
        librdkafka = List.of(words).subList(6, words.length);
        switch (words[1]) {
            case "rate" -> rate();
            case "workers" -> workers();
            case "stuck" -> stuck();
            case "idle" -> idle();
            case "pause" -> pause();
            case "neighbour" -> neighbour();
            case "keyed-workers" -> KeyOrder.workers();
            case "keyed-rate" -> KeyOrder.rate();
            case "one-key" -> KeyOrder.oneKey();
            case "stuck-key" -> KeyOrder.stuckKey();
            case "handover" -> KeyOrder.handover();
            case "one-of-six" -> KeyOrder.oneOfSix();
            case "restart" -> KeyOrder.restart();
            case "scheduled" -> KeyOrder.scheduled();
            default -> throw new IllegalArgumentException(words[1]);
        }
        var entries = FIGURES.entrySet().stream().map(it -> "\"" + it.getKey() + "\": " + it.getValue());
        System.out.println(entries.collect(Collectors.joining(", ", "{", "}")));
        System.exit(0);
    }

    /** Four consumers drain a backlog in four partitions. The first pass warms the JVMs up. */
    static void rate() throws Exception {
        var load = new Load("rate", 4, isShare);
        load.addWorkers(4, Work.BATCHES);
        load.drain(records);
        FIGURES.put("records/s", load.drain(records));
        load.finish();
    }

    static void workers() throws Exception {
        for (int count : List.of(1, 64)) {
            var load = new Load("workers-" + count, 1, isShare);
            load.addWorkers(count, Work.SLOW_JOBS);
            // About half of `seconds`, if the workers never wait.
            FIGURES.put("jobs/s of " + count, load.drain(count * seconds * 500 / JOB_MILLIS));
            load.finish();
        }
    }

    static void stuck() throws Exception {
        var load = new Load("stuck", 1, isShare);
        // The longest lock that Kafka allows by default.
        load.configure("share.record.lock.duration.ms", "60000");
        load.addWorkers(4, Work.BATCHES);
        load.drain(records);
        FIGURES.put("records/s", load.drain(records));
        load.addWorkers(1, Work.STUCK);
        FIGURES.put("records/s with a lock", load.drain(records));
        if (load.repeats.get() > 0) throw new IllegalStateException("a lock has ended during the measurement");
        load.finish();
    }

    static void idle() throws Exception {
        var load = new Load("idle", 1, isShare);
        load.addWorkers(1, Work.BATCHES);
        load.sendSteadily(1000, after(seconds / 2));
        load.startTiming();
        load.sendSteadily(20, after(seconds * 2));
        load.finish();
        FIGURES.put("delivery p99, ms", percentile(load.deliveryNanos, 0.99));
    }

    static void pause() throws Exception {
        var load = new Load("pause", 1, isShare);
        load.addWorkers(1, Work.BATCHES);
        load.startTiming();
        load.sendSteadily(100, inviteFaults());
        load.finish();
        FIGURES.put("longest delay, ms", percentile(load.deliveryNanos, 1));
    }

    /** Times the writes to one topic, while a group follows another at 5,000 records a second. */
    static void neighbour() throws Exception {
        var busy = new Load("busy", 4, isShare);
        var quiet = new Load("quiet", 1, false);
        busy.addWorkers(4, Work.BATCHES);
        var isOver = new AtomicBoolean();
        var background = new FutureTask<Void>(() -> {
            busy.sendSteadily(5000, isOver::get);
            return null;
        });
        new Thread(background).start();
        quiet.sendSteadily(200, after(seconds / 2));
        quiet.startTiming();
        quiet.sendSteadily(200, after(seconds));
        quiet.producer.flush();
        FIGURES.put("produce p99, ms", percentile(quiet.produceNanos, 0.99));
        // Shows whether both kinds of group have kept up.
        FIGURES.put("backlog", (double) busy.backlog());
        isOver.set(true);
        background.get();
        busy.finish();
        quiet.addWorkers(1, Work.BATCHES);
        quiet.finish();
    }

    enum Work {
        /** Polls with the client's defaults, and takes no time. */
        BATCHES,
        /** Takes one record at a time, for `Load.jobMillis` each. */
        SLOW_JOBS,
        /** Keeps its first record locked until the load finishes. */
        STUCK
    }

    /** A record as its worker got it. */
    record Delivery(int count, String key, String value) {
        static List<Delivery> of(ConsumerRecords<String, String> polled) {
            var all = new ArrayList<Delivery>(polled.count());
            for (var it : polled) all.add(new Delivery(it.deliveryCount().orElse((short) 1), it.key(), it.value()));
            return all;
        }

        static Delivery parse(String line) {
            String[] words = line.split(" ", 3);
            return new Delivery(Integer.parseInt(words[0]), words[1], words[2]);
        }
    }

    /** A topic, its producer, and a group of the same name. */
    static final class Load {
        final String topic;
        final int partitions;
        final boolean isShare;
        final Admin admin = Admin.create(settings());
        final KafkaProducer<String, String> producer;
        final List<Worker> workers = new ArrayList<>();
        /** Also the lock of the next two fields. */
        final BitSet seen = new BitSet();
        /** For each record with a key, that key's record before it. */
        final Map<Integer, Integer> predecessors = new HashMap<>();
        final Map<String, Integer> newestOfKey = new HashMap<>();
        final AtomicInteger sent = new AtomicInteger();
        final AtomicInteger received = new AtomicInteger();
        final AtomicInteger repeats = new AtomicInteger();
        /** Unlike `repeats`, this includes the records whose first delivery did not arrive. */
        final AtomicInteger redeliveries = new AtomicInteger();
        /** The records that were written to `stuckKey`, or are scheduled. They are no backlog. */
        final AtomicInteger waiting = new AtomicInteger();
        final Map<Integer, Long> sentAt = new ConcurrentHashMap<>();
        final Queue<Long> produceNanos = new ConcurrentLinkedQueue<>();
        final Queue<Long> deliveryNanos = new ConcurrentLinkedQueue<>();
        volatile IntFunction<String> keyOf = sequence -> null;
        /** A key whose first record is locked, so that no other may arrive. */
        volatile String stuckKey;
        /** The keys are spread over this many partitions, from the first. */
        volatile int keyedPartitions;
        volatile int jobMillis = JOB_MILLIS;
        volatile boolean isTiming;
        volatile boolean isJoining;
        volatile boolean isPaused;
        volatile boolean isFinished;

        Load(String topic, int partitions, boolean isShare) throws Exception {
            this.topic = topic;
            this.partitions = partitions;
            this.isShare = isShare;
            keyedPartitions = partitions;
            admin.createTopics(List.of(new NewTopic(topic, partitions, (short) 3))).all().get();
            if (isShare) configure("share.auto.offset.reset", "earliest");
            if (isShare && isOrdered) configure("malachi.key.order", "true");
            var settings = settings();
            settings.put("linger.ms", 0);
            settings.put("batch.size", 131072);
            producer = new KafkaProducer<>(settings, new StringSerializer(), new StringSerializer());
        }

        void configure(String name, String value) throws Exception {
            var group = new ConfigResource(ConfigResource.Type.GROUP, topic);
            Collection<AlterConfigOp> changes =
                    List.of(new AlterConfigOp(new ConfigEntry(name, value), AlterConfigOp.OpType.SET));
            admin.incrementalAlterConfigs(Map.of(group, changes)).all().get();
        }

        /** Returns once each new worker has had a record, and there is no backlog. */
        void addWorkers(int count, Work work) throws Exception {
            isJoining = true;
            var added = Stream.generate(() -> new Worker(this, work)).limit(count).toList();
            workers.addAll(added);
            added.forEach(Thread::start);
            await("the workers to join", () -> {
                // A small backlog has a record for each worker, and is soon gone.
                if (backlog() < 4 * workers.size()) {
                    for (int n = 0; n < 2 * workers.size(); n++) send();
                }
                return added.stream().allMatch(worker -> worker.hasJoined);
            }, JOB_MILLIS);
            isJoining = false;
            catchUp();
        }

        /** Writes a backlog while the workers wait. Returns their rate until it is gone, or for `seconds`. */
        double drain(int count) throws Exception {
            catchUp();
            isPaused = true;
            Thread.sleep(2 * POLL.toMillis());
            for (int n = 0; n < count; n++) send();
            producer.flush();
            int before = received.get();
            long start = System.nanoTime();
            var isLate = after(seconds);
            isPaused = false;
            await("the backlog", () -> backlog() == 0 || isLate.getAsBoolean(), 1);
            return (received.get() - before) * 1e9 / (System.nanoTime() - start);
        }

        void startTiming() {
            isTiming = true;
        }

        void sendSteadily(int rate, BooleanSupplier isOver) throws Exception {
            long start = System.nanoTime();
            for (long n = 0; !isOver.getAsBoolean(); n++) {
                TimeUnit.NANOSECONDS.sleep(start + n * 1_000_000_000 / rate - System.nanoTime());
                send();
            }
        }

        void send() {
            int sequence = sent.getAndIncrement();
            String key = keyOf.apply(sequence);
            if (key != null) noteKey(key, sequence);
            int partition = key == null ? sequence % partitions : Math.floorMod(key.hashCode(), keyedPartitions);
            var record = new ProducerRecord<String, String>(topic, partition, key, value(sequence));
            if (isScheduled(key)) {
                long due = System.currentTimeMillis() + Duration.ofHours(1).toMillis();
                record.headers().add(TIME_HEADER, Long.toString(due).getBytes());
            }
            boolean isTimed = isTiming;
            long start = System.nanoTime();
            if (isTimed) sentAt.put(sequence, start);
            producer.send(record, (metadata, error) -> {
                if (error != null) fail(error);
                if (isTimed) produceNanos.add(System.nanoTime() - start);
            });
        }

        void noteKey(String key, int sequence) {
            if (key.equals(stuckKey) || isScheduled(key)) waiting.incrementAndGet();
            synchronized (seen) {
                Integer predecessor = newestOfKey.put(key, sequence);
                if (predecessor != null) predecessors.put(sequence, predecessor);
            }
        }

        void verify(Delivery record) {
            String value = record.value();
            int sequence = Integer.parseInt(value, 0, value.indexOf(':'), 10);
            if (sequence >= sent.get() || !value.equals(value(sequence))) {
                throw new IllegalStateException("record " + sequence + " is corrupt");
            }
            if (record.count() > 1) redeliveries.incrementAndGet();
            if (isScheduled(record.key())) throw new IllegalStateException("record " + sequence + " is early");
            if (stuckKey != null && stuckKey.equals(record.key())) {
                throw new IllegalStateException("record " + sequence + " has passed its key's locked record");
            }
            synchronized (seen) {
                Integer predecessor = predecessors.remove(sequence);
                if (isOrdered && predecessor != null && !seen.get(predecessor)) {
                    throw new IllegalStateException("record " + sequence + " has overtaken " + predecessor);
                }
                if (seen.get(sequence)) {
                    repeats.incrementAndGet();
                    return;
                }
                seen.set(sequence);
            }
            Long start = sentAt.remove(sequence);
            if (start != null) deliveryNanos.add(System.nanoTime() - start);
            received.incrementAndGet();
        }

        int backlog() {
            return sent.get() - waiting.get() - received.get();
        }

        void catchUp() throws Exception {
            await("every record of " + topic, () -> backlog() <= 0, 5);
        }

        void finish() throws Exception {
            // On Kafka, the locked record holds the others back.
            for (var worker : workers) worker.mayUnlock.countDown();
            catchUp();
            isFinished = true;
            for (var worker : workers) worker.join();
            FIGURES.merge("repeated records", (double) repeats.get(), Double::sum);
        }
    }

    static final class Worker extends Thread {
        final Load load;
        final Work work;
        final CountDownLatch mayUnlock = new CountDownLatch(1);
        volatile boolean hasJoined;

        Worker(Load load, Work work) {
            this.load = load;
            this.work = work;
        }

        @Override
        public void run() {
            var settings = settings();
            settings.put("group.id", load.topic);
            try {
                if (!load.isShare) consume(settings);
                else if (librdkafka.isEmpty()) share(settings);
                else shareThroughLibrdkafka();
            } catch (IOException | InterruptedException error) {
                fail(error);
            }
        }

        /** Each poll accepts the records of the one before. */
        void share(Map<String, Object> settings) throws InterruptedException {
            if (work != Work.BATCHES) {
                settings.put("max.poll.records", 1);
                // Kafka would otherwise lock a whole batch for one worker.
                if (isKafka) settings.put("share.acquire.mode", "record_limit");
            }
            var text = new StringDeserializer();
            try (var consumer = new KafkaShareConsumer<>(settings, text, text)) {
                consumer.subscribe(List.of(load.topic));
                while (awaitTurn()) process(Delivery.of(consumer.poll(POLL)));
                // Closing would release the last poll's records to the other workers.
                consumer.commitSync();
            }
        }

        void shareThroughLibrdkafka() throws IOException, InterruptedException {
            var command = new ArrayList<>(librdkafka);
            command.addAll(List.of(bootstrap, load.topic));
            if (work != Work.BATCHES) command.add("max.poll.records=1");
            var consumer = new ProcessBuilder(command).redirectError(ProcessBuilder.Redirect.INHERIT).start();
            var lines = consumer.inputReader().lines().iterator();
            try (var polls = consumer.outputWriter()) {
                while (awaitTurn()) {
                    polls.newLine();
                    polls.flush();
                    var polled = new ArrayList<Delivery>();
                    for (var line = lines.next(); !line.isEmpty(); line = lines.next()) {
                        polled.add(Delivery.parse(line));
                    }
                    process(polled);
                }
            }
            if (consumer.waitFor() != 0) throw new IOException("librdkafka's worker has failed");
        }

        void consume(Map<String, Object> settings) throws InterruptedException {
            settings.put("auto.offset.reset", "earliest");
            settings.put("enable.auto.commit", false);
            try (var consumer = new KafkaConsumer<>(settings, new StringDeserializer(), new StringDeserializer())) {
                consumer.subscribe(List.of(load.topic));
                while (awaitTurn()) {
                    var polled = consumer.poll(POLL);
                    process(Delivery.of(polled));
                    try {
                        if (!polled.isEmpty()) consumer.commitSync();
                    } catch (CommitFailedException | RebalanceInProgressException | RetriableException error) {
                        // The records come again, and count as repeated.
                    }
                }
            }
        }

        /** Returns whether there is more to do. */
        boolean awaitTurn() throws InterruptedException {
            while (load.isPaused) Thread.sleep(1);
            return !load.isFinished;
        }

        void process(List<Delivery> polled) throws InterruptedException {
            if (polled.isEmpty()) return;
            // Meanwhile the other workers get their first records.
            if (work == Work.SLOW_JOBS || load.isJoining) Thread.sleep(load.jobMillis);
            for (var record : polled) load.verify(record);
            hasJoined = true;
            if (work == Work.STUCK) mayUnlock.await();
        }
    }

    /** Prints an empty line, at which main.py begins to disturb the nodes. It ends our input when it is done. */
    static BooleanSupplier inviteFaults() {
        var input = new FutureTask<Integer>(() -> System.in.read());
        new Thread(input).start();
        System.out.println();
        return input::isDone;
    }

    static boolean isScheduled(String key) {
        return key != null && key.startsWith(SCHEDULED_KEYS);
    }

    static BooleanSupplier after(int seconds) {
        long deadline = System.nanoTime() + seconds * 1_000_000_000L;
        return () -> System.nanoTime() > deadline;
    }

    static void await(String what, BooleanSupplier condition, long intervalMillis) throws Exception {
        var isLate = after((int) TIMEOUT.toSeconds());
        while (!condition.getAsBoolean()) {
            if (isLate.getAsBoolean()) throw new TimeoutException("timed out waiting for " + what);
            Thread.sleep(intervalMillis);
        }
    }

    /** In milliseconds. */
    static double percentile(Collection<Long> nanos, double fraction) {
        long[] sorted = nanos.stream().mapToLong(Long::longValue).sorted().toArray();
        return sorted[(int) Math.ceil(fraction * sorted.length) - 1] / 1e6;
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
        return new HashMap<>(Map.of("bootstrap.servers", bootstrap, "metric.reporters", ""));
    }

    static void fail(Throwable error) {
        error.printStackTrace();
        Runtime.getRuntime().halt(1);
    }
}
