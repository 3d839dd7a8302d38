// Prepares, inspects and deletes a job's topics.

import java.util.*;
import java.util.concurrent.*;
import java.util.concurrent.atomic.AtomicReference;
import java.util.stream.*;
import org.apache.kafka.clients.admin.*;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.errors.RetriableException;

record Topics(Job job, Admin admin) {
    /** About what a record takes in a batch, besides its value. */
    static final int FRAMING_BYTES = 10;

    LongStream run() throws Exception {
        switch (job.text("do")) {
            case "create" -> create();
            case "configure" -> configureKafka(job.text("arm").equals("kafka-fsync"));
            case "delete" -> admin.deleteTopics(job.topics).all().get();
            case "expired" -> {
                return LongStream.of(expired());
            }
            case "victim" -> {
                return LongStream.of(victim());
            }
            default -> throw new IllegalArgumentException("unknown command");
        }
        return LongStream.empty();
    }

    boolean isKafka() {
        return job.text("arm").startsWith("kafka");
    }

    void create() throws Exception {
        short replicas = (short) job.text("addresses").split(",").length;
        // The controller would place replicas on a broker that is still fenced, outside the ISR.
        while (admin.describeCluster().nodes().get().size() < replicas) Thread.sleep(20);
        // The fill is faster without fsync.
        if (isKafka()) configureKafka(false);
        long segment = job.number("segment"), retention = segment * 3 / 2;
        var configs = new HashMap<String, String>();
        if (segment > 0) configs.putAll(Map.of("segment.bytes", "" + segment, "retention.bytes", "" + retention));
        var wanted = job.topics.stream().map(name -> new NewTopic(name, job.number("partitions"), replicas));
        admin.createTopics(wanted.map(topic -> topic.configs(configs)).toList()).all().get();
        // Only a leader that has opened its log answers this.
        expired();
        // Malachi counts only sealed segments toward the limit, so it keeps two whole ones.
        if (segment > 0) fill(isKafka() ? retention : 2 * segment, segment);
        else fill(0, 2L * job.number("fill"));
        for (var topic : admin.describeTopics(job.topics).allTopicNames().get().values()) {
            if (topic.partitions().stream().anyMatch(partition -> partition.isr().size() < replicas)) {
                throw new IllegalStateException("a partition is under-replicated");
            }
        }
    }

    /** Switches the cluster between Kafka's two arms. This includes the transaction log. */
    void configureKafka(boolean fsync) throws Exception {
        set("log.flush.interval.messages", fsync ? "1" : "" + Long.MAX_VALUE);
        // A fetcher fsyncs its partitions one after the other.
        set("num.replica.fetchers", fsync ? "4" : "2");
    }

    void set(String name, String value) throws Exception {
        var resource = new ConfigResource(ConfigResource.Type.BROKER, "");
        var change = new AlterConfigOp(new ConfigEntry(name, value), AlterConfigOp.OpType.SET);
        admin.incrementalAlterConfigs(Map.of(resource, List.of(change))).all().get();
    }

    /**
     * Gives each partition `least` bytes, so that retention deletes from the start, and at least one record. Each
     * also gets a different part of `spread`, or all would roll their segments at the same moment.
     */
    void fill(long least, long spread) throws Exception {
        int count = job.partitions.size();
        long[] left = LongStream.range(0, count)
                .map(n -> 1 + (least + spread * (2 * n + 1) / (2 * count)) / (job.bytes + FRAMING_BYTES))
                .toArray();
        byte[] value = Arrays.copyOf(Load.POOL, job.bytes);
        var failure = new AtomicReference<Exception>();
        Callback check = (metadata, error) -> failure.compareAndSet(null, error);
        var bulk = Map.of("batch.size", 128 << 10, "linger.ms", 20, "max.request.size", 8 << 20, "retry.backoff.ms", 1);
        try (var producer = job.producer(bulk)) {
            Load.inParallel(job.topics, producer::partitionsFor);
            while (left[count - 1] > 0) {
                for (int n = 0; n < count; n++) {
                    var to = job.partitions.get(n);
                    var record = new ProducerRecord<byte[], byte[]>(to.topic(), to.partition(), null, value);
                    for (int sent = 0; sent < 125 && left[n] > 0; sent++, left[n]--) producer.send(record, check);
                }
            }
        }
        if (failure.get() != null) throw failure.get();
    }

    long expired() throws Exception {
        var starts = job.partitions.stream().collect(Collectors.toMap(it -> it, it -> OffsetSpec.earliest()));
        while (true) {
            try {
                return admin.listOffsets(starts).all().get().values().stream().mapToLong(it -> it.offset()).sum();
            } catch (ExecutionException error) {
                if (!(error.getCause() instanceof RetriableException)) throw error;
                Thread.sleep(100);
            }
        }
    }

    /** The node that leads the most partitions. Spares Kafka's active controller, which would have its own machine. */
    int victim() throws Exception {
        int spared = isKafka() ? admin.describeMetadataQuorum().quorumInfo().get().leaderId() : -1;
        var led = admin.describeTopics(job.topics).allTopicNames().get().values().stream()
                .flatMap(topic -> topic.partitions().stream())
                .filter(partition -> partition.leader().id() != spared)
                .collect(Collectors.groupingBy(partition -> partition.leader().port(), Collectors.counting()));
        int port = Collections.max(led.entrySet(), Map.Entry.comparingByValue()).getKey();
        return List.of(job.text("addresses").split(",")).indexOf("127.0.0.1:" + port);
    }
}
