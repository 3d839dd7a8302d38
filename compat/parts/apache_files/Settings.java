package adapter;

import java.util.*;

/** Translates the broker configs of a test. Those that tune Kafka's internals are dropped. */
public class Settings {
    private static final String SHARED_NAMES = String.join("|",
        "(auto.create.topics|auto.leader.rebalance|delete.topic).enable",
        "compression\\..*|(message|fetch).max.bytes|log.message.timestamp\\..*",
        "default.replication.factor|min.insync.replicas|num.partitions",
        "group.(consumer.)?((min.|max.)?(session.timeout|heartbeat.interval).ms|max.size)",
        "group.consumer.migration.policy|group.initial.rebalance.delay.ms|offsets.retention.minutes",
        "log.cleaner.(delete.retention.ms|min.cleanable.ratio|(min|max).compaction.lag.ms)",
        "log.(retention|roll).(ms|minutes|hours|bytes)|log.segment.bytes|log.roll.jitter.ms",
        "(producer|transactional).id.expiration.ms|transaction.max.timeout.ms");
    /** Where Malachi's differ. */
    private static final Map<String, Object> KAFKA_DEFAULTS =
        Map.of("default.replication.factor", 1, "log.retention.hours", 168, "transaction.max.timeout.ms", 900_000);
    /** Malachi refuses lower values. */
    private static final Map<String, Long> MINIMA = Map.of(
        "group.min.session.timeout.ms", 1L,
        "group.consumer.session.timeout.ms", 3000L,
        "log.roll.ms", 60_000L,
        "log.segment.bytes", 1L << 20);
    private static final Map<String, String> RENAMED = Map.of(
        "connections.max.idle.ms", "KAFKA_IDLE_TIMEOUT_MS",
        "log.retention.check.interval.ms", "RETENTION_INTERVAL_MS");

    /** For a cluster without an authorizer. */
    public static Map<String, Object> of(Map<?, ?> configs) throws Exception {
        var settings = new HashMap<>(Tls.settings(configs));
        var shared = new TreeMap<>(KAFKA_DEFAULTS);
        for (var config : configs.entrySet()) {
            String name = config.getKey().toString();
            String value = String.valueOf(config.getValue());
            if (MINIMA.containsKey(name)) {
                shared.put(name, Math.max(MINIMA.get(name), Long.parseLong(value)));
            } else if (name.matches(SHARED_NAMES)) {
                shared.put(name, value);
            } else if (name.equals("connections.max.idle.ms") && value.equals("-1")) {
                settings.put(RENAMED.get(name), "365d");
            } else if (RENAMED.containsKey(name)) {
                settings.put(RENAMED.get(name), value);
            } else if (name.equals("group.coordinator.rebalance.protocols")) {
                shared.put(name, value.replace(",share", ""));
            } else if (name.equals("broker.rack")) {
                settings.put("NODE_ATTRIBUTES", "rack=" + value);
                settings.put("SPREAD_BY", "rack");
            }
        }
        var pairs = shared.entrySet().stream().map(Object::toString);
        settings.put("KAFKA_BROKER_CONFIG", String.join(" ", pairs.toList()));
        settings.put("DEFAULT_USERS", Node.OPEN_TO_ALL);
        return settings;
    }
}
