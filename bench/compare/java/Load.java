// The producers and the verifying consumers of one load. After a failure, the caller kills this process.
//
// A lane sends its next batch from the callback of the previous one. That saves a thread switch per batch,
// and the sender thread finds whole batches without lingering.

import java.nio.ByteBuffer;
import java.time.Duration;
import java.util.*;
import java.util.concurrent.*;
import java.util.concurrent.atomic.*;
import java.util.concurrent.locks.LockSupport;
import java.util.function.Consumer;
import java.util.stream.*;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.OffsetOutOfRangeException;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.serialization.ByteBufferDeserializer;

final class Load {
    static final int HEADER_BYTES = 16, FILLER_OFFSETS = 1 << 20, KEYS_PER_LANE = 1024;
    static final long READ_TIMEOUT_MICROS = 30_000_000;
    static final byte[] POOL = new byte[2 * FILLER_OFFSETS];
    static final ScheduledExecutorService TIMER = Executors.newSingleThreadScheduledExecutor();
    static final ExecutorService THREADS = Executors.newFixedThreadPool(64);

    static {
        new Random(1).nextBytes(POOL);
    }

    final Job job;
    final List<KafkaProducer<byte[], byte[]>> producers;
    final List<Lane> lanes;
    final List<Reader> readers;
    /** Each stream's next sequence number. A stream is in one partition, and so has one reader. */
    final int[] expected;
    /** Acknowledged minus delivered records. A delivery can overtake its acknowledgement. */
    final AtomicLong unread = new AtomicLong();
    final AtomicLongArray rates;
    final CompletableFuture<Void> failure = new CompletableFuture<>();
    volatile long origin = System.nanoTime(), finished = Long.MAX_VALUE;
    long micros = Long.MAX_VALUE, turns = Long.MAX_VALUE, lag = Long.MAX_VALUE;

    Load(Job job) {
        this.job = job;
        rates = new AtomicLongArray(job.number("micros") / 1_000_000);
        expected = new int[job.lanes * KEYS_PER_LANE];
        int count = Math.min(job.number("consumers"), job.partitions.size());
        readers = IntStream.range(0, count).mapToObj(id -> new Reader(id, count)).toList();
        Map<String, ?> settings = job.transactional
                // A commit ends the lingering, so each broker gets one request for each transaction.
                ? Map.of("transactional.id", job.topics.get(0), "linger.ms", 100, "retry.backoff.ms", 1)
                // The lanes bound the memory. Waiting for it in a callback would block the sender for good.
                : Map.of("buffer.memory", 1L << 40);
        producers = Stream.generate(() -> job.producer(settings)).limit(job.number("producers")).toList();
        lanes = IntStream.range(0, job.lanes).mapToObj(Lane::new).toList();
        inParallel(lanes, Lane::prime);
    }

    static <T> void inParallel(List<T> items, Consumer<T> action) {
        var tasks = items.stream().map(item -> CompletableFuture.runAsync(() -> action.accept(item), THREADS));
        tasks.toList().forEach(CompletableFuture::join);
    }

    static int filler(int stream, int sequence) {
        return (stream * 7919 + sequence * 1031) & (FILLER_OFFSETS - 1);
    }

    long now() {
        return (System.nanoTime() - origin) / 1000 + 1;
    }

    void count(int acknowledged) {
        int second = (int) (now() / 1_000_000);
        if (second < rates.length()) rates.addAndGet(second, acknowledged);
    }

    LongStream steadyState() {
        micros = job.number("micros");
        lag = job.number("lag");
        readers.forEach(THREADS::execute);
        Driver.reply(LongStream.empty());
        produce();
        close();
        Driver.reply(lanes.stream().flatMapToLong(lane -> lane.samples.build()));
        Driver.reply(readers.stream().flatMapToLong(reader -> reader.samples.build()));
        return IntStream.range(0, rates.length()).mapToLong(rates::get);
    }

    LongStream backlog() {
        turns = job.number("records") / job.lanes / job.batch;
        produce();
        long records = unread.get();
        readers.forEach(THREADS::execute);
        await(readers.stream().map(reader -> reader.done));
        long reading = now() - finished;
        close();
        return LongStream.of(finished, reading).map(time -> records * 1_000_000 / time);
    }

    void produce() {
        origin = System.nanoTime();
        lanes.forEach(job.transactional ? Lane::transact : Lane::next);
        await(lanes.stream().map(lane -> lane.done));
        finished = now();
    }

    void close() {
        await(readers.stream().map(reader -> reader.done));
        if (unread.get() != 0) throw new IllegalStateException("more records were delivered than acknowledged");
        producers.forEach(KafkaProducer::close);
        inParallel(readers, reader -> reader.consumer.close());
    }

    void await(Stream<CompletableFuture<Void>> tasks) {
        CompletableFuture.anyOf(failure, CompletableFuture.allOf(tasks.toArray(CompletableFuture[]::new))).join();
    }

    final class Lane implements Callback {
        final int id;
        final Producer<byte[], byte[]> producer;
        final int[] owned, sequences = new int[KEYS_PER_LANE];
        // The producer copies a value before send returns.
        final ByteBuffer value = ByteBuffer.allocate(job.bytes);
        final AtomicInteger pending = new AtomicInteger();
        final LongStream.Builder samples = LongStream.builder();
        final CompletableFuture<Void> done = new CompletableFuture<>();
        int turn;
        long sent;

        Lane(int id) {
            this.id = id;
            producer = producers.get(id % producers.size());
            int topics = job.topics.size();
            owned = IntStream.iterate(id % topics, n -> n < topics, n -> n + job.lanes).toArray();
        }

        ProducerRecord<byte[], byte[]> record(int topic, boolean sampled) {
            int slot = job.keyed ? ThreadLocalRandom.current().nextInt(KEYS_PER_LANE) : topic;
            int stream = id + slot * job.lanes, sequence = sequences[slot]++;
            value.clear().putInt(stream).putInt(sequence).putLong(sampled ? sent : 0);
            value.put(POOL, filler(stream, sequence), job.bytes - HEADER_BYTES);
            String name = job.topics.get(owned[topic]);
            return job.keyed
                    ? new ProducerRecord<>(name, Arrays.copyOf(value.array(), 4), value.array())
                    : new ProducerRecord<>(name, 0, null, value.array());
        }

        void prime() {
            if (job.transactional) producer.initTransactions();
            sendToEachTopic();
        }

        void sendToEachTopic() {
            if (job.transactional) producer.beginTransaction();
            for (int topic = 0; topic < owned.length; topic++) producer.send(record(topic, topic == owned.length - 1));
            if (job.transactional) producer.commitTransaction();
            else producer.flush();
            unread.addAndGet(owned.length);
        }

        void transact() {
            while ((sent = now()) < micros) {
                sendToEachTopic();
                count(owned.length);
                samples.add(sent).add(now());
            }
            done.complete(null);
        }

        void next() {
            long now = now(), due = job.period > 0 ? ((long) turn * job.lanes + id + 1) * job.period : now;
            if (turn == turns || due >= micros) done.complete(null);
            else if (due > now) TIMER.schedule(() -> send(now()), due - now, TimeUnit.MICROSECONDS);
            else if (job.period == 0 && unread.get() > lag) TIMER.schedule(this::next, 5, TimeUnit.MILLISECONDS);
            else send(due);
        }

        void send(long time) {
            sent = time;
            int topic = turn++ % owned.length;
            pending.set(job.batch);
            for (int n = 1; n <= job.batch; n++) producer.send(record(topic, n == job.batch), this);
        }

        @Override
        public void onCompletion(RecordMetadata metadata, Exception error) {
            if (error != null) {
                failure.completeExceptionally(error);
                return;
            }
            count(1);
            if (pending.decrementAndGet() == 0) {
                samples.add(sent).add(now());
                unread.addAndGet(job.batch);
                next();
            }
        }
    }

    final class Reader implements Runnable {
        final KafkaConsumer<ByteBuffer, ByteBuffer> consumer;
        final LongStream.Builder samples = LongStream.builder();
        final CompletableFuture<Void> done = new CompletableFuture<>();

        Reader(int id, int count) {
            var settings = job.consumerSettings();
            settings.put("auto.offset.reset", "none");
            consumer = new KafkaConsumer<>(settings, new ByteBufferDeserializer(), new ByteBufferDeserializer());
            int all = job.partitions.size();
            var assignment = job.partitions.subList(all * id / count, all * (id + 1) / count);
            consumer.assign(assignment);
            consumer.endOffsets(assignment).forEach(consumer::seek);
        }

        @Override
        public void run() {
            try {
                while (now() < finished || unread.get() > 0) {
                    if (job.behind > 0 && unread.get() < job.behind && now() < finished) {
                        LockSupport.parkNanos(5_000_000);
                        continue;
                    }
                    var records = consumer.poll(Duration.ofMillis(100));
                    for (var record : records) verify(record.value());
                    unread.addAndGet(-records.count());
                    if (records.isEmpty() && now() - finished > READ_TIMEOUT_MICROS) {
                        throw new IllegalStateException(unread + " acknowledged records were not delivered");
                    }
                }
                done.complete(null);
            } catch (OffsetOutOfRangeException error) {
                failure.completeExceptionally(new IllegalStateException("retention overtook a consumer: " + error));
            } catch (RuntimeException error) {
                failure.completeExceptionally(error);
            }
        }

        void verify(ByteBuffer value) {
            int stream = value.getInt(), sequence = value.getInt();
            long sent = value.getLong();
            var filler = ByteBuffer.wrap(POOL, filler(stream, sequence), job.bytes - HEADER_BYTES);
            if (sequence != expected[stream]++ || !value.equals(filler)) {
                throw new IllegalStateException("a record is corrupt or out of sequence");
            }
            if (sent > 0) samples.add(sent).add(now());
        }
    }
}
