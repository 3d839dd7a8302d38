// The workers of ordered_workers.py with Java's client. Arguments: BOOTSTRAP TOPICS LOG WORKERS DELAY TRUSTED LONG.
//
// The last three are seconds: the longest ordinary job, the time for which a worker relies on a lock, and a long job.
// Each worker is a thread that takes one job at a time, and renews its lock while it runs. They write that program's
// log until standard input ends.

import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.common.serialization.StringDeserializer;

record Options(String bootstrap, List<String> topics, double delay, double trusted, double longJob) {}

/** A redelivery is another job. */
record Delivery(String topic, int partition, long offset, int count) {}

static final class Job {
    double start;
    double due;
    double lockedUntil;
}

/** The first worker's long jobs. They are neighbours, because one may be the last that the client has buffered. */
static final Set<Integer> LONG_JOBS = Set.of(4, 5);
static final double RENEWAL_SECONDS = 0.3;
static final double SLOW_COMMIT_SECONDS = 3;

Options options;
FileOutputStream log;

void main(String[] words) throws Exception {
    Thread.setDefaultUncaughtExceptionHandler((_, error) -> {
        error.printStackTrace();
        Runtime.getRuntime().halt(1);
    });
    double[] seconds = Stream.of(words).skip(4).mapToDouble(Double::parseDouble).toArray();
    options = new Options(words[0], List.of(words[1].split(",")), seconds[0], seconds[1], seconds[2]);
    log = new FileOutputStream(words[2], true);
    for (int worker : IntStream.range(0, Integer.parseInt(words[3])).toArray()) new Thread(() -> work(worker)).start();
    System.in.readAllBytes();
    System.exit(0);
}

void work(int worker) {
    Map<String, Object> settings = Map.of(
            "bootstrap.servers", options.bootstrap,
            "group.id", options.topics.getFirst(),
            "share.acknowledgement.mode", "explicit",
            "max.poll.records", 1);
    try (var consumer = new KafkaShareConsumer<>(settings, new StringDeserializer(), new StringDeserializer())) {
        consumer.subscribe(options.topics);
        var running = new HashMap<Delivery, Job>();
        int started = 0;
        double askedAt = now();
        while (true) {
            double polledAt = now();
            // A poll returns a renewed record again.
            var records = consumer.poll(Duration.ofMillis(200));
            for (var record : records) {
                int count = record.deliveryCount().orElseThrow();
                var delivery = new Delivery(record.topic(), record.partition(), record.offset(), count);
                if (!running.containsKey(delivery)) {
                    started++;
                    running.put(delivery, start(askedAt, worker == 0 && LONG_JOBS.contains(started)));
                }
                var job = running.get(delivery);
                Thread.sleep((long) (1000 * Math.clamp(job.due - now(), 0, RENEWAL_SECONDS)) + 1);
                // A renewal that comes too late leaves the job as an overrun.
                if (now() < job.due && now() < job.lockedUntil) {
                    job.lockedUntil = now() + options.trusted;
                    consumer.acknowledge(record, AcknowledgeType.RENEW);
                } else {
                    logHold(worker, record, running.remove(delivery));
                    consumer.acknowledge(record, AcknowledgeType.ACCEPT);
                }
            }
            askedAt = records.isEmpty() ? polledAt : now();
            if (!records.isEmpty()) commit(worker, consumer, records.count());
        }
    } catch (IOException | InterruptedException error) {
        throw new IllegalStateException(error);
    }
}

Job start(double askedAt, boolean isLong) {
    var job = new Job();
    job.start = now();
    job.due = job.start + Math.random() * options.delay + (isLong ? options.longJob : 0);
    job.lockedUntil = askedAt + options.trusted;
    return job;
}

void logHold(int worker, ConsumerRecord<String, String> record, Job job) throws IOException {
    String line = """
            {"kind": "Hold", "worker": %s, "key": "%s", "number": %s, "partition": %s, "delivery": %s, \
            "locked_until": %s, "start": %s, "end": %s, "is_processed": true, "is_crash": false}
            """.formatted(worker, record.key(), record.value(), record.partition(),
                    record.deliveryCount().orElseThrow(), job.lockedUntil, job.start, now());
    log.write(line.getBytes());
}

void commit(int worker, ShareConsumer<String, String> consumer, int records) throws IOException {
    double start = now();
    var errors = consumer.commitSync().values().stream()
            .flatMap(Optional::stream)
            .map(error -> '"' + error.getClass().getSimpleName() + '"')
            .toList();
    double seconds = now() - start;
    if (errors.isEmpty() && seconds < SLOW_COMMIT_SECONDS) return;
    String line = """
            {"kind": "Commit", "worker": %s, "start": %s, "seconds": %s, "records": %s, "errors": %s}
            """.formatted(worker, start, seconds, records, errors);
    log.write(line.getBytes());
}

/** The machine's monotonic clock, as in Python. */
static double now() {
    return System.nanoTime() / 1e9;
}
