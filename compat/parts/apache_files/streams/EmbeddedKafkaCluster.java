package org.apache.kafka.streams.integration.utils;

import adapter.Node;
import adapter.Settings;
import java.util.*;
import org.apache.kafka.clients.admin.*;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.server.util.MockTime;

/** Takes the place of the class with which the tests of Streams start Kafka and ZooKeeper. */
public class EmbeddedKafkaCluster {
    private static final Map<String, Object> DEFAULTS = Map.of(
        "group.initial.rebalance.delay.ms", 0, "group.min.session.timeout.ms", 0, "message.max.bytes", 1_000_000);

    public final MockTime time;
    private final int size;
    private final Properties shared;
    private final List<Properties> byNode;
    private final List<Node> nodes = new ArrayList<>();
    private Admin admin;

    public EmbeddedKafkaCluster(int size) {
        this(size, new Properties());
    }

    public EmbeddedKafkaCluster(int size, Properties shared) {
        this(size, shared, List.of());
    }

    public EmbeddedKafkaCluster(int size, Properties shared, long millis) {
        this(size, shared, List.of(), millis, System.nanoTime());
    }

    public EmbeddedKafkaCluster(int size, Properties shared, List<Properties> byNode) {
        this(size, shared, byNode, System.currentTimeMillis(), System.nanoTime());
    }

    public EmbeddedKafkaCluster(int size, Properties shared, List<Properties> byNode, long millis, long nanos) {
        this.size = size;
        this.shared = shared;
        this.byNode = byNode;
        time = new MockTime(millis, nanos);
    }

    public void start() throws Exception {
        for (int id = 0; id < size; id++) {
            var configs = new HashMap<Object, Object>(DEFAULTS);
            configs.putAll(shared);
            if (!byNode.isEmpty()) configs.putAll(byNode.get(id));
            nodes.add(new Node(id, id == 0 ? null : nodes.get(0)));
            nodes.get(id).start(Settings.of(configs));
            Node.awaitMembers(nodes);
        }
        var client = new Properties();
        client.put("bootstrap.servers", bootstrapServers());
        if (shared.containsKey("ssl.truststore.location")) {
            client.putAll(shared);
            client.put("security.protocol", "SSL");
        }
        admin = Admin.create(client);
    }

    public void stop() throws Exception {
        admin.close();
        for (Node node : nodes) node.kill();
        nodes.clear();
    }

    public String bootstrapServers() {
        return nodes.get(0).address();
    }

    public void createTopics(String... names) throws Exception {
        for (String name : names) createTopic(name);
    }

    public void createTopic(String name) throws Exception {
        createTopic(name, 1, 1);
    }

    public void createTopic(String name, int partitions, int factor) throws Exception {
        createTopic(name, partitions, factor, Map.of());
    }

    public void createTopic(String name, int partitions, int factor, Map<String, String> configs) throws Exception {
        admin.createTopics(List.of(new NewTopic(name, partitions, (short) factor).configs(configs))).all().get();
    }

    public void deleteTopics(String... names) throws Exception {
        var existing = getAllTopicsInCluster();
        existing.retainAll(Arrays.asList(names));
        admin.deleteTopics(existing).all().get();
    }

    public void deleteTopicAndWait(String name) throws Exception {
        deleteTopics(name);
    }

    public void deleteTopicsAndWait(String... names) throws Exception {
        deleteTopics(names);
    }

    public void deleteTopicsAndWait(long timeoutMs, String... names) throws Exception {
        deleteTopics(names);
    }

    public void deleteAllTopicsAndWait(long timeoutMs) throws Exception {
        admin.deleteTopics(getAllTopicsInCluster()).all().get();
    }

    public void waitForRemainingTopics(long timeoutMs, String... names) throws Exception {
        var wanted = new HashSet<>(List.of(names));
        wanted.remove("__consumer_offsets");
        Node.await("only the topics " + wanted, () -> getAllTopicsInCluster().equals(wanted));
    }

    public Set<String> getAllTopicsInCluster() throws Exception {
        return new HashSet<>(admin.listTopics().names().get());
    }

    public Properties getLogConfig(String name) throws Exception {
        var topic = new ConfigResource(ConfigResource.Type.TOPIC, name);
        var own = new Properties();
        for (var entry : admin.describeConfigs(List.of(topic)).all().get().get(topic).entries()) {
            if (entry.source() == ConfigEntry.ConfigSource.DYNAMIC_TOPIC_CONFIG) own.put(entry.name(), entry.value());
        }
        return own;
    }
}
