import java.time.Duration;
import java.util.*;
import java.util.concurrent.*;
import org.apache.kafka.clients.admin.*;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.*;
import org.apache.kafka.common.errors.*;
import org.apache.kafka.common.serialization.*;

/** Scenarios with the Java client, which logs in with SCRAM over TLS. mod.rs starts the broker. */
class Scenarios {
    static final int KEYS = 32;

    public static void main(String[] arguments) throws Exception {
        Thread main = Thread.currentThread();
        // The interruption ends any call of the client with a stack trace.
        CompletableFuture.delayedExecutor(3, TimeUnit.MINUTES).execute(main::interrupt);
        try (Admin admin = Admin.create(settings())) {
            eachProtocolReadsWhatTheOtherWrote(admin);
            pipelinedBatchesKeepTheirOrderAndShareTheNativeKeyHash(admin);
            groupsFollowASplitAndAMerge(admin);
            groupFollowsASplitThatItsLeaderDoesNotRead();
            transactionsCommitAbortAndFence(admin);
        }
    }

    static void eachProtocolReadsWhatTheOtherWrote(Admin admin) throws Exception {
        admin.createTopics(List.of(new NewTopic("records", 1, (short) 1))).all().get();
        String json = "";
        List<String> written = new ArrayList<>();
        for (String codec : List.of("gzip", "snappy", "lz4", "zstd")) {
            long time = written.size();
            try (var producer = producer("compression.type=" + codec)) {
                var record = new ProducerRecord<>("records", 0, time, codec, "v");
                record.headers().add("a", "1".getBytes()).add("a", "2".getBytes());
                producer.send(record);
                var tombstone = new ProducerRecord<String, String>("records", 0, time + 1, codec, null);
                equal(producer.send(tombstone).get().offset(), time + 1);
            }
            written.addAll(List.of(codec + " v " + time + " a=1 a=2", codec + " null " + (time + 1)));
            json += """
                {"key":"%s","value":"v","timestamp":%d,"headers":[["a","1"],["a","2"]]}
                {"key":"%s","value":"","timestamp":%d,"headers":[["malachi-tombstone",""]],"tombstone":true}
                """.formatted(codec, time, codec, time + 1);
        }
        String place = "\"id\":\"\\w+\",\"partition\":\\d+,\"offset\":\"\\d+\",\"partition_count\":\\d+,";
        equal(malachi("consume records --json", "").replaceAll(place, ""), json);
        malachi("produce records --format json -z zstd", json);
        written.addAll(List.copyOf(written));

        try (var consumer = consumer()) {
            var partition = new TopicPartition("records", 0);
            consumer.assign(List.of(partition));
            List<String> read = new ArrayList<>();
            while (read.size() < written.size()) {
                for (var record : consumer.poll(Duration.ofSeconds(1))) {
                    String line = record.key() + " " + record.value() + " " + record.timestamp();
                    for (var header : record.headers()) {
                        line += " " + header.key() + "=" + new String(header.value());
                    }
                    read.add(line);
                }
            }
            equal(read, written);
            equal(consumer.offsetsForTimes(Map.of(partition, 5L)).get(partition).offset(), 5L);
            equal(consumer.offsetsForTimes(Map.of(partition, 8L)).get(partition), null);
        }
    }

    /** Unlike librdkafka, this client fails if responses leave out of order. */
    static void pipelinedBatchesKeepTheirOrderAndShareTheNativeKeyHash(Admin admin) throws Exception {
        admin.createTopics(List.of(new NewTopic("fixed", 3, (short) 1))).all().get();
        writeNatively("fixed", 0);
        try (var producer = producer("enable.idempotence=true", "batch.size=100", "linger.ms=0")) {
            List<Future<RecordMetadata>> sends = new ArrayList<>();
            for (int index = KEYS; index < 9 * KEYS; index++) {
                var record = new ProducerRecord<>("fixed", "key-" + index % KEYS, "" + index / KEYS);
                sends.add(producer.send(record));
            }
            for (var send : sends) send.get();
        }
        writeNatively("fixed", 9);
        var member = new Member("fixed", "group.id=static", "group.instance.id=only");
        readUpTo(10, List.of(member));
        equal(member.deliveries, 10 * KEYS);
        member.consumer.close();
        // A static member does not leave.
        fails(GroupNotEmptyException.class, () -> admin.deleteConsumerGroups(List.of("static")).all().get());
        // Its session would otherwise expire during a slow run, which the broker logs as a warning.
        var only = new RemoveMembersFromConsumerGroupOptions(List.of(new MemberToRemove("only")));
        admin.removeMembersFromConsumerGroup("static", only).all().get();
        admin.deleteConsumerGroups(List.of("static")).all().get();
    }

    static void groupsFollowASplitAndAMerge(Admin admin) throws Exception {
        malachi("topic create elastic", "");
        String quick = "heartbeat.interval.ms=100";
        String cooperative = "partition.assignment.strategy=" + CooperativeStickyAssignor.class.getName();
        var members = List.of(
            new Member("elastic", "group.id=eager", quick),
            new Member("elastic", "group.id=cooperative", quick, cooperative),
            new Member("elastic", "group.id=kip-848", "group.protocol=consumer"));
        int number = 0;
        writeNatively("elastic", number++);
        readUpTo(number, members);
        for (String change : List.of("split elastic 0 --yes", "merge elastic 1 2")) {
            writeNatively("elastic", number++);
            malachi("range " + change, "");
            writeNatively("elastic", number++);
            readUpTo(number, members);
        }
        for (Member member : members) {
            String group = member.consumer.groupMetadata().groupId();
            var description = admin.describeConsumerGroups(List.of(group)).all().get().get(group);
            equal(description.members().iterator().next().assignment().topicPartitions().size(), 2);
            member.consumer.close();
            equal(malachi("consume elastic -g " + group, ""), "");
        }
    }

    /** The first member leads, and the one with the lowest client id gets the only partition. */
    static void groupFollowsASplitThatItsLeaderDoesNotRead() throws Exception {
        malachi("topic create shared", "");
        var leader = new Member("shared", "group.id=two", "heartbeat.interval.ms=100", "client.id=b");
        while (leader.consumer.assignment().isEmpty()) leader.poll();
        var reader = new Member("shared", "group.id=two", "heartbeat.interval.ms=100", "client.id=a");
        var members = List.of(leader, reader);
        while (reader.consumer.assignment().isEmpty()) members.forEach(Member::poll);
        writeNatively("shared", 0);
        while (reader.deliveries < KEYS) members.forEach(Member::poll);
        malachi("range split shared 0 --yes", "");
        // A leader that waited for its next periodic refresh would outlast the deadline of all scenarios.
        while (members.stream().anyMatch(it -> it.consumer.assignment().isEmpty())) members.forEach(Member::poll);
        equal(leader.consumer.assignment(), Set.of(new TopicPartition("shared", 1)));
        members.forEach(member -> member.consumer.close());
    }

    static void transactionsCommitAbortAndFence(Admin admin) throws Exception {
        admin.createTopics(List.of(new NewTopic("ledger", 1, (short) 1))).all().get();
        var input = new TopicPartition("records", 0);
        try (var old = producer("transactional.id=x");
             var next = producer("transactional.id=x");
             var reader = consumer("group.id=ledger", "group.protocol=consumer",
                 "isolation.level=read_committed", "enable.auto.commit=false")) {
            reader.subscribe(List.of("ledger"));
            while (reader.assignment().isEmpty()) reader.poll(Duration.ofMillis(20));
            old.initTransactions();
            for (int number = 1; number <= 3; number++) {
                old.beginTransaction();
                old.send(new ProducerRecord<>("ledger", "" + number)).get();
                var offsets = Map.of(input, new OffsetAndMetadata(number));
                old.sendOffsetsToTransaction(offsets, reader.groupMetadata());
                if (number == 1) old.commitTransaction();
                if (number == 2) old.abortTransaction();
            }
            var open = admin.describeTransactions(List.of("x")).description("x").get();
            // Only transaction version 2 raises the epoch each time.
            equal(open.state() + " " + open.producerEpoch() + open.topicPartitions(), "Ongoing 2[ledger-0]");
            equal(admin.listTransactions().all().get().iterator().next().producerId(), open.producerId());

            next.initTransactions();
            fails(ProducerFencedException.class, Executors.callable((Runnable) old::commitTransaction));
            next.beginTransaction();
            next.send(new ProducerRecord<>("ledger", "4"));
            next.commitTransaction();
            List<String> read = new ArrayList<>();
            while (!read.contains("4")) {
                reader.poll(Duration.ofMillis(20)).forEach(it -> read.add(it.value()));
            }
            equal(read, List.of("1", "4"));
            equal(reader.committed(Set.of(input)).get(input).offset(), 1L);
        }
    }

    /** Reads numbered records. One may come again, but never before its key's earlier ones. */
    static class Member {
        final Consumer<String, String> consumer;
        final Map<String, Integer> counts = new HashMap<>();
        int deliveries;

        Member(String topic, String... settings) {
            consumer = consumer(settings);
            consumer.subscribe(List.of(topic));
        }

        void poll() {
            for (var record : consumer.poll(Duration.ofMillis(20))) {
                int number = Integer.parseInt(record.value()), next = counts.getOrDefault(record.key(), 0);
                if (number > next) throw new AssertionError("expected " + next + ", read " + record);
                counts.put(record.key(), Math.max(next, number + 1));
                deliveries++;
            }
        }
    }

    static void readUpTo(int count, List<Member> members) {
        while (members.stream().anyMatch(it -> Collections.frequency(it.counts.values(), count) < KEYS)) {
            members.forEach(Member::poll);
        }
    }

    static void writeNatively(String topic, int number) throws Exception {
        String lines = "";
        for (int key = 0; key < KEYS; key++) lines += "key-" + key + "\t" + number + "\n";
        malachi("produce " + topic + " --format kv", lines);
    }

    static String malachi(String line, String input) throws Exception {
        var command = new ProcessBuilder(System.getenv("MALACHI"));
        command.command().addAll(List.of((line + " --ca ca.pem").split(" ")));
        Process process = command.redirectError(ProcessBuilder.Redirect.INHERIT).start();
        try (var stdin = process.getOutputStream()) {
            stdin.write(input.getBytes());
        }
        // The output fits in the pipe.
        equal(process.waitFor(), 0);
        return new String(process.getInputStream().readAllBytes());
    }

    static Producer<String, String> producer(String... settings) {
        return new KafkaProducer<>(settings(settings), new StringSerializer(), new StringSerializer());
    }

    static Consumer<String, String> consumer(String... settings) {
        return new KafkaConsumer<>(settings(settings), new StringDeserializer(), new StringDeserializer());
    }

    static Map<String, Object> settings(String... more) {
        Map<String, Object> settings = new HashMap<>(Map.of(
            "bootstrap.servers", System.getenv("BOOTSTRAP"),
            "security.protocol", "SASL_SSL",
            "ssl.truststore.type", "PEM",
            "ssl.truststore.location", "ca.pem",
            "sasl.mechanism", "SCRAM-SHA-512",
            "sasl.jaas.config", "org.apache.kafka.common.security.scram.ScramLoginModule required"
                + " username=admin password=admin123;",
            "auto.offset.reset", "earliest",
            "fetch.max.wait.ms", "50"));
        for (String setting : more) settings.put(setting.split("=")[0], setting.split("=")[1]);
        return settings;
    }

    static void equal(Object actual, Object expected) {
        if (!Objects.equals(actual, expected)) throw new AssertionError(actual + ", expected " + expected);
    }

    static void fails(Class<?> expected, Callable<?> call) {
        try {
            call.call();
        } catch (Exception error) {
            if (expected.isInstance(error) || expected.isInstance(error.getCause())) return;
            throw new AssertionError("expected " + expected, error);
        }
        throw new AssertionError("no error, expected " + expected);
    }
}
