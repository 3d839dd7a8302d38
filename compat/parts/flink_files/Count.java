import java.io.File;
import java.util.concurrent.locks.LockSupport;
import org.apache.flink.api.common.eventtime.WatermarkStrategy;
import org.apache.flink.api.common.serialization.SerializationSchema;
import org.apache.flink.api.common.serialization.SimpleStringSchema;
import org.apache.flink.api.common.state.ValueStateDescriptor;
import org.apache.flink.api.common.typeinfo.Types;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.connector.base.DeliveryGuarantee;
import org.apache.flink.connector.kafka.sink.KafkaRecordSerializationSchema;
import org.apache.flink.connector.kafka.sink.KafkaSink;
import org.apache.flink.connector.kafka.sink.TransactionNamingStrategy;
import org.apache.flink.connector.kafka.source.KafkaSource;
import org.apache.flink.streaming.api.environment.StreamExecutionEnvironment;
import org.apache.flink.streaming.api.operators.AbstractStreamOperator;
import org.apache.flink.streaming.api.operators.OneInputStreamOperator;
import org.apache.flink.streaming.runtime.streamrecord.StreamRecord;

/** The application of counting.py. Its arguments are the brokers, a naming strategy and any checkpoint. */
public class Count {
    public static void main(String[] arguments) throws Exception {
        var settings = new Configuration();
        settings.setString("parallelism.default", "2");
        settings.setString("execution.checkpointing.interval", "2s");
        settings.setString("execution.checkpointing.dir", new File("checkpoints").toURI().toString());
        // A broker's failure must not fail the job.
        settings.setString("restart-strategy.type", "none");
        if (arguments.length > 2) {
            settings.setString("execution.state-recovery.path", arguments[2]);
        }
        var source = KafkaSource.<String>builder()
                .setBootstrapServers(arguments[0])
                .setTopics("words")
                .setGroupId("count")
                .setValueOnlyDeserializer(new SimpleStringSchema());
        var records = KafkaRecordSerializationSchema.<String>builder()
                .setTopic("counts")
                .setKeySerializationSchema(new Field(0))
                .setValueSerializationSchema(new Field(1));
        var sink = KafkaSink.<String>builder()
                .setBootstrapServers(arguments[0])
                .setRecordSerializer(records.build())
                .setDeliveryGuarantee(DeliveryGuarantee.EXACTLY_ONCE)
                .setTransactionalIdPrefix("count")
                .setTransactionNamingStrategy(TransactionNamingStrategy.valueOf(arguments[1]));

        var job = StreamExecutionEnvironment.getExecutionEnvironment(settings);
        job.fromSource(source.build(), WatermarkStrategy.noWatermarks(), "words")
                .keyBy(word -> word)
                .transform("count", Types.STRING, new Counter())
                .sinkTo(sink.build());
        job.execute();
    }

    record Field(int index) implements SerializationSchema<String> {
        @Override
        public byte[] serialize(String line) {
            return line.split(" ")[index].getBytes();
        }
    }

    static class Counter extends AbstractStreamOperator<String>
            implements OneInputStreamOperator<String, String> {
        /** The last output since the previous checkpoint. */
        private String last;

        @Override
        public void processElement(StreamRecord<String> word) throws Exception {
            var count = getPartitionedState(new ValueStateDescriptor<>("count", Types.LONG));
            count.update(count.value() == null ? 1 : count.value() + 1);
            last = word.getValue() + " " + count.value();
            output.collect(word.replace(last));
        }

        /** Blocks the task, which also runs the sink, after the checkpoint and before its commit. */
        @Override
        public void prepareSnapshotPreBarrier(long checkpoint) {
            var hold = new File("hold");
            if (last != null && hold.exists()) {
                System.out.println("checkpoint " + checkpoint + " holds " + last);
                getContainingTask().getEnvironment().getMainMailboxExecutor().execute(() -> {
                    while (hold.exists()) {
                        LockSupport.parkNanos(20_000_000);
                    }
                }, "hold");
            }
            last = null;
        }
    }
}
