// The loads of `make bench NAME=ordered`. Queues.java starts them, and checks the order.

import java.util.*;
import java.util.function.IntFunction;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.StringDeserializer;

final class KeyOrder {
    static final int SLOW_WORKERS = 64;
    static final int FEW_KEYS = 1_000;
    static final int MANY_KEYS = 10_000;
    static final String STUCK_KEY = "stuck";
    /** One record in this many has the stuck key. */
    static final int STUCK_ONE_IN = 20;
    static final int WAITING_MAX = 100_000;
    static final int SHORT_JOB_MILLIS = 20;

    static void workers() throws Exception {
        var load = load("keyed-workers", FEW_KEYS);
        load.addWorkers(SLOW_WORKERS, Queues.Work.SLOW_JOBS);
        // About half of `seconds`, if the workers never wait.
        int jobs = SLOW_WORKERS * Queues.seconds * 500 / Queues.JOB_MILLIS;
        load.drain(jobs / 2);
        Queues.FIGURES.put("jobs/s", load.drain(jobs));
        load.finish();
    }

    static void rate() throws Exception {
        var load = load("keyed-rate", MANY_KEYS);
        load.addWorkers(4, Queues.Work.BATCHES);
        load.drain(Queues.records);
        Queues.FIGURES.put("records/s", load.drain(Queues.records));
        load.finish();
    }

    /** Four workers wait for the one key, so its next record can go to any of them. */
    static void oneKey() throws Exception {
        var load = load("one-key", FEW_KEYS);
        load.addWorkers(4, Queues.Work.BATCHES);
        load.keyOf = sequence -> "only";
        int count = 100 * Queues.seconds;
        load.drain(count);
        Queues.FIGURES.put("us per record", 1e6 / load.drain(count));
        load.finish();

        var settings = Queues.settings();
        settings.put("group.id", "commits");
        settings.put("enable.auto.commit", false);
        var partition = new TopicPartition(load.topic, 0);
        try (var consumer = new KafkaConsumer<>(settings, new StringDeserializer(), new StringDeserializer())) {
            consumer.assign(List.of(partition));
            long start = 0;
            // The first half warms up. Each offset is new, so that each commit is a write.
            for (int offset = 0; offset < 2 * count; offset++) {
                if (offset == count) start = System.nanoTime();
                consumer.commitSync(Map.of(partition, new OffsetAndMetadata(offset)));
            }
            Queues.FIGURES.put("us per commit", (System.nanoTime() - start) / 1e3 / count);
        }
    }

    /**
     * Times the last `records` records before 100,000 wait, which is the slowest stretch.
     *
     * At 5%, getting there would take two million records. Before that stretch, every second record therefore has
     * the stuck key. The waiting records are just as scattered, because no two of them are neighbours.
     */
    static void stuckKey() throws Exception {
        var load = load("stuck-key", 1);
        load.configure("share.record.lock.duration.ms", "3600000");
        load.keyOf = sequence -> STUCK_KEY;
        load.send();
        var holder = new Queues.Worker(load, Queues.Work.STUCK);
        load.workers.add(holder);
        holder.start();
        Queues.await("the stuck worker", () -> holder.hasJoined, 5);
        load.stuckKey = STUCK_KEY;
        load.keyOf = randomKeys(MANY_KEYS);
        load.addWorkers(4, Queues.Work.BATCHES);

        // Until now, the key has had no second record.
        load.drain(Queues.records);
        Queues.FIGURES.put("records/s", load.drain(Queues.records));

        int timed = Math.min(Queues.records / STUCK_ONE_IN, WAITING_MAX);
        load.keyOf = withStuckKey(2);
        load.drain(2 * (WAITING_MAX - timed));
        load.keyOf = withStuckKey(STUCK_ONE_IN);
        Queues.FIGURES.put("records/s with a stuck key", load.drain(timed * STUCK_ONE_IN));
        load.catchUp();
        Queues.FIGURES.put("waiting records", (double) load.waiting.get());

        // One key's 100,000 records would take minutes, so only the first are read back.
        load.stuckKey = null;
        holder.mayUnlock.countDown();
        Queues.await("the stuck key to continue", () -> load.backlog() <= -200, 5);
        load.finish();
    }

    /** Every worker holds a job nearly all the time, so each handover meets their locks. */
    static void handover() throws Exception {
        var load = load("handover", FEW_KEYS);
        load.addWorkers(16, Queues.Work.SLOW_JOBS);
        var isOver = Queues.inviteFaults();
        while (!isOver.getAsBoolean()) {
            while (load.backlog() < 200) load.send();
            Thread.sleep(Queues.JOB_MILLIS);
        }
        load.finish();
        Queues.FIGURES.put("redeliveries", (double) Math.max(load.redeliveries.get(), load.repeats.get()));
    }

    /** Jobs come from every partition until the backlog appears, so the first pass includes the workers' move. */
    static void oneOfSix() throws Exception {
        for (int partitions : List.of(1, 6)) {
            var load = shortJobs("backlog-" + partitions, partitions, FEW_KEYS);
            load.addWorkers(4, Queues.Work.SLOW_JOBS);
            load.keyedPartitions = 1;
            // A quarter of `seconds`, if the workers never wait.
            int jobs = Queues.seconds * 1000 / SHORT_JOB_MILLIS;
            Queues.FIGURES.put("jobs/s at first, of " + partitions, load.drain(jobs));
            Queues.FIGURES.put("jobs/s of " + partitions, load.drain(jobs));
            load.finish();
        }
    }

    /**
     * The backlog stays small, so a job's delay is about the time for which its key has stopped. It includes the write.
     * Jobs that still wait at the end count with their age.
     */
    static void restart() throws Exception {
        var load = shortJobs("restart", 6, 60);
        load.configure("share.record.lock.duration.ms", "600000");
        load.addWorkers(8, Queues.Work.SLOW_JOBS);
        load.startTiming();
        var isOver = Queues.inviteFaults();
        while (!isOver.getAsBoolean()) {
            if (load.backlog() < 3 * load.workers.size()) load.send();
            Thread.sleep(10);
        }
        var isLate = Queues.after(10);
        Queues.await("the last jobs", () -> load.backlog() == 0 || isLate.getAsBoolean(), 5);
        for (long start : load.sentAt.values()) load.deliveryNanos.add(System.nanoTime() - start);
        Queues.FIGURES.put("longest stop, s", Queues.percentile(load.deliveryNanos, 1) / 1000);
        Queues.FIGURES.put("jobs left", (double) load.backlog());
        if (load.backlog() == 0) load.finish();
    }

    /** Each waiting record has its own key, and lies between two that were due. */
    static void scheduled() throws Exception {
        var load = load("scheduled", MANY_KEYS);
        load.configure("malachi.delivery.time.header", Queues.TIME_HEADER);
        load.addWorkers(4, Queues.Work.BATCHES);
        load.drain(Queues.records);
        Queues.FIGURES.put("records/s", load.drain(Queues.records));

        var dueKeys = load.keyOf;
        load.keyOf = sequence -> sequence % 2 == 0 ? Queues.SCHEDULED_KEYS + sequence : dueKeys.apply(sequence);
        load.drain(2 * WAITING_MAX);
        load.keyOf = dueKeys;
        Queues.FIGURES.put("records/s beside waiting ones", load.drain(Queues.records));
        load.finish();
    }

    static Queues.Load shortJobs(String topic, int partitions, int keys) throws Exception {
        var load = new Queues.Load(topic, partitions, true);
        load.keyOf = randomKeys(keys);
        load.jobMillis = SHORT_JOB_MILLIS;
        // This waits until the topic is known.
        load.producer.partitionsFor(topic);
        var described = load.admin.describeTopics(List.of(topic)).allTopicNames().get().get(topic);
        long leaders = described.partitions().stream().map(partition -> partition.leader()).distinct().count();
        if (leaders != Math.min(partitions, 3)) throw new IllegalStateException(topic + " has " + leaders + " leaders");
        return load;
    }

    /** With one partition. */
    static Queues.Load load(String topic, int keys) throws Exception {
        var load = new Queues.Load(topic, 1, true);
        load.keyOf = randomKeys(keys);
        return load;
    }

    /** Keys that took turns would never wait for each other. */
    static IntFunction<String> randomKeys(int count) {
        var random = new Random(1);
        return sequence -> "key-" + random.nextInt(count);
    }

    static IntFunction<String> withStuckKey(int oneIn) {
        var others = randomKeys(MANY_KEYS);
        return sequence -> sequence % oneIn == 0 ? STUCK_KEY : others.apply(sequence);
    }
}
