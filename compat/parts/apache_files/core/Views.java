package adapter;

import static java.util.concurrent.CompletableFuture.completedFuture;

import java.io.IOException;
import java.lang.reflect.*;
import java.util.*;
import kafka.network.SocketServer;
import kafka.server.*;
import kafka.server.metadata.KRaftMetadataCache;
import org.apache.kafka.common.*;
import org.apache.kafka.common.acl.*;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.message.*;
import org.apache.kafka.common.message.ListOffsetsResponseData.ListOffsetsPartitionResponse;
import org.apache.kafka.common.message.MetadataResponseData.MetadataResponsePartition;
import org.apache.kafka.common.metadata.*;
import org.apache.kafka.common.metrics.KafkaMetric;
import org.apache.kafka.common.protocol.Errors;
import org.apache.kafka.common.quota.*;
import org.apache.kafka.common.requests.*;
import org.apache.kafka.common.resource.*;
import org.apache.kafka.controller.Controller;
import org.apache.kafka.controller.ResultOrError;
import org.apache.kafka.image.*;
import org.apache.kafka.server.authorizer.*;
import org.apache.kafka.server.common.KRaftVersion;
import org.objenesis.ObjenesisHelper;
import scala.Option;

/** What the tests' helpers read from a broker's memory, fetched from its node with Kafka's protocol. */
public class Views {
    public static KRaftMetadataCache metadataCache(KafkaConfig config) throws IOException {
        Node node = Cluster.node(config);
        var metadata = metadata(node);
        var delta = new MetadataDelta(MetadataImage.EMPTY);
        for (var broker : metadata.brokers()) {
            var row = new RegisterBrokerRecord().setBrokerId(broker.nodeId()).setRack(broker.rack()).setFenced(false);
            for (var listener : Cluster.ports(broker.nodeId()).entrySet()) {
                var endpoint = new RegisterBrokerRecord.BrokerEndpoint().setName(listener.getKey());
                row.endPoints().add(endpoint.setHost(broker.host()).setPort(listener.getValue()));
            }
            delta.replay(row);
        }
        for (var topic : metadata.topics()) {
            delta.replay(new TopicRecord().setName(topic.name()).setTopicId(topic.topicId()));
            for (var partition : topic.partitions()) {
                delta.replay(new PartitionRecord()
                    .setTopicId(topic.topicId())
                    .setPartitionId(partition.partitionIndex())
                    .setLeader(partition.leaderId())
                    .setLeaderEpoch(partition.leaderEpoch())
                    .setReplicas(partition.replicaNodes())
                    .setIsr(partition.isrNodes()));
            }
        }
        var cache = new KRaftMetadataCache(node.id, () -> KRaftVersion.KRAFT_VERSION_0);
        cache.setImage(delta.apply(MetadataProvenance.EMPTY));
        return cache;
    }

    /** The configs that are set on a topic. */
    public static Properties configs(ConfigResource resource) throws IOException {
        var asked = new DescribeConfigsRequestData.DescribeConfigsResource()
            .setResourceType(resource.type().id())
            .setResourceName(resource.name())
            .setConfigurationKeys(null);
        var request = new DescribeConfigsRequest.Builder(new DescribeConfigsRequestData().setResources(List.of(asked)));
        var own = new Properties();
        for (var config : any().<DescribeConfigsResponse>ask(request).data().results().get(0).configs()) {
            if (config.configSource() == DescribeConfigsResponse.ConfigSource.TOPIC_CONFIG.id()) {
                own.put(config.name(), config.value());
            }
        }
        return own;
    }

    /** Before any node runs, Kafka's harness asks for the id only to name a metric. */
    public static String clusterId() throws IOException {
        return Cluster.running().isEmpty() ? "" : metadata(any()).clusterId();
    }

    public static SocketServer socketServer(KafkaConfig config) throws Exception {
        return withFields(SocketServer.class, Map.of("nodeId", config.nodeId()));
    }

    public static SocketServer anySocketServer() throws Exception {
        return withFields(SocketServer.class, Map.of("nodeId", any().id));
    }

    public static KafkaApis apis(KafkaConfig config) throws Exception {
        return withFields(KafkaApis.class, Map.of("config", config, "brokerId", config.nodeId()));
    }

    /** A broker's start has waited until the others list it. */
    public static BrokerLifecycleManager lifecycleManager() throws Exception {
        return withFields(BrokerLifecycleManager.class, Map.of("initialUnfenceFuture", completedFuture(null)));
    }

    public static Controller controller() {
        return proxy(Controller.class, (self, method, arguments) -> {
            String name = method.getName();
            if (name.equals("isActive")) return true;
            // A broker's start has waited for that.
            if (name.equals("waitForReadyBrokers")) return completedFuture(null);
            if (!name.matches("find(All)?TopicIds")) throw Run.needsInternals("Controller." + name);
            var ids = new HashMap<String, Object>();
            for (var topic : metadata(any()).topics()) {
                ids.put(topic.name(), name.contains("All") ? topic.topicId() : new ResultOrError<>(topic.topicId()));
            }
            return completedFuture(ids);
        });
    }

    @SuppressWarnings("unchecked")
    public static Option<Authorizer> authorizer(KafkaConfig config) {
        if (!Cluster.hasAuthorizer(config)) return Option.empty();
        return Option.apply(proxy(Authorizer.class, (self, method, arguments) -> switch (method.getName()) {
            case "acls" -> acls(Cluster.node(config), (AclBindingFilter) arguments[0]);
            case "createAcls" -> createAcls((List<AclBinding>) arguments[1]);
            case "deleteAcls" -> deleteAcls((List<AclBindingFilter>) arguments[1]);
            default -> throw Run.needsInternals("Authorizer." + method.getName());
        }));
    }

    /** As Kafka does without an authorizer. */
    static void allowEveryone() throws IOException {
        var entry = new AccessControlEntry("User:*", "*", AclOperation.ALL, AclPermissionType.ALLOW);
        for (var type : List.of(ResourceType.TOPIC, ResourceType.GROUP, ResourceType.TRANSACTIONAL_ID)) {
            createAcls(List.of(new AclBinding(new ResourcePattern(type, "*", PatternType.LITERAL), entry)));
        }
        var cluster = new ResourcePattern(ResourceType.CLUSTER, Resource.CLUSTER_NAME, PatternType.LITERAL);
        createAcls(List.of(new AclBinding(cluster, entry)));
    }

    private static List<AclBinding> acls(Node node, AclBindingFilter filter) throws IOException {
        DescribeAclsResponse response = node.ask(new DescribeAclsRequest.Builder(filter));
        return DescribeAclsResponse.aclBindings(successful(response).acls());
    }

    private static List<?> createAcls(List<AclBinding> rules) throws IOException {
        var creations = rules.stream().map(CreateAclsRequest::aclCreation).toList();
        successful(any().ask(new CreateAclsRequest.Builder(new CreateAclsRequestData().setCreations(creations))));
        return Collections.nCopies(rules.size(), completedFuture(AclCreateResult.SUCCESS));
    }

    private static List<?> deleteAcls(List<AclBindingFilter> filters) throws IOException {
        var converted = filters.stream().map(DeleteAclsRequest::deleteAclsFilter).toList();
        var request = new DeleteAclsRequest.Builder(new DeleteAclsRequestData().setFilters(converted));
        var results = new ArrayList<Object>();
        for (var result : successful(any().<DeleteAclsResponse>ask(request)).filterResults()) {
            var rules = result.matchingAcls().stream().map(DeleteAclsResponse::aclBinding);
            var deleted = rules.map(AclDeleteResult.AclBindingDeleteResult::new).toList();
            results.add(completedFuture(new AclDeleteResult(deleted)));
        }
        return results;
    }

    /** With 0 partitions, waits for the topic to be gone. */
    public static void awaitTopic(String name, int partitions) throws Exception {
        for (Node node : Cluster.running()) {
            Node.await(partitions + " partitions of " + name, () -> partitions(node, name).size() == partitions);
        }
    }

    public static int awaitLeader(TopicPartition partition, Option<?> old, Option<?> expected) throws Exception {
        Node.await("another leader of " + partition, () -> {
            if (partitions(any(), partition.topic()).size() <= partition.partition()) return false;
            Integer leader = describe(partition).leaderId();
            if (expected.isDefined()) return expected.contains(leader);
            return leader >= 0 && !old.contains(leader) && (old.isEmpty() || hasTakenOver(leader, partition));
        });
        return describe(partition).leaderId();
    }

    /** Kafka's helper waits until the broker acts as the leader. Metadata names it before the old segment is sealed. */
    private static boolean hasTakenOver(int leader, TopicPartition partition) throws IOException {
        for (Node node : Cluster.running()) {
            if (node.id != leader) continue;
            var end = listOffset(node, partition, ListOffsetsRequest.LATEST_TIMESTAMP);
            return end.errorCode() != Errors.NOT_LEADER_OR_FOLLOWER.code();
        }
        return false;
    }

    public static int follower(TopicPartition partition) throws IOException {
        var described = describe(partition);
        return described.replicaNodes().stream().filter(id -> id != described.leaderId()).findFirst().orElseThrow();
    }

    public static MetadataResponsePartition describe(TopicPartition partition) throws IOException {
        return partitions(any(), partition.topic()).get(partition.partition());
    }

    public static void awaitLogStarts(Map<TopicPartition, Integer> starts) throws Exception {
        for (var start : starts.entrySet()) {
            Node.await("the log start " + start, () ->
                listOffset(any(), start.getKey(), ListOffsetsRequest.EARLIEST_TIMESTAMP).offset() == start.getValue());
        }
    }

    private static ListOffsetsPartitionResponse listOffset(Node node, TopicPartition partition, long timestamp)
        throws IOException {
        var asked = new ListOffsetsRequestData.ListOffsetsPartition()
            .setPartitionIndex(partition.partition())
            .setTimestamp(timestamp);
        var request = ListOffsetsRequest.Builder.forConsumer(false, IsolationLevel.READ_UNCOMMITTED)
            .setTargetTimes(ListOffsetsRequest.toListOffsetsTopics(Map.of(partition, asked)));
        return node.<ListOffsetsResponse>ask(request).topics().get(0).partitions().get(0);
    }

    /** Waits until all nodes list the same topics and quotas. */
    public static void awaitAgreement() throws Exception {
        Node.await("the nodes to agree", () -> {
            var views = new HashSet<Object>();
            for (Node node : Cluster.running()) {
                var topics = metadata(node).topics().stream().map(topic -> topic.topicId()).sorted();
                views.add(List.of(topics.toList(), quotas(node, ClientQuotaFilter.all())));
            }
            return views.size() <= 1;
        });
    }

    /** The user has one quota, or with Long.MAX_VALUE none. */
    public static void awaitQuota(String user, double expected) throws Exception {
        var filter = ClientQuotaFilter.containsOnly(List.of(ClientQuotaFilterComponent.ofEntity("user", user)));
        Node.await("the quota of " + user, () -> {
            var found = quotas(any(), filter);
            return expected == (found.isEmpty() ? Long.MAX_VALUE : found.get(0).values().get(0).value());
        });
    }

    /** The longest throttle time that the broker has reported to a client. */
    public static KafkaMetric throttleTime(Map<MetricName, KafkaMetric> metrics) throws InterruptedException {
        // The tests ask in a tight loop.
        Thread.sleep(1);
        var names = metrics.keySet().stream().filter(name -> name.name().endsWith("-throttle-time-max"));
        return metrics.get(names.findAny().orElseThrow());
    }

    private static List<DescribeClientQuotasResponseData.EntryData> quotas(Node node, ClientQuotaFilter filter)
            throws IOException {
        DescribeClientQuotasResponse response = node.ask(new DescribeClientQuotasRequest.Builder(filter));
        return successful(response).data().entries();
    }

    private static List<MetadataResponsePartition> partitions(Node node, String name) throws IOException {
        var topic = metadata(node).topics().find(name);
        return topic == null ? List.of() : topic.partitions();
    }

    private static MetadataResponseData metadata(Node node) throws IOException {
        return node.<MetadataResponse>ask(MetadataRequest.Builder.allTopics()).data();
    }

    private static Node any() {
        return Cluster.running().get(0);
    }

    private static <T extends AbstractResponse> T successful(T response) throws IOException {
        if (Set.of(Errors.NONE).containsAll(response.errorCounts().keySet())) return response;
        throw new IOException(response.toString());
    }

    private static <T> T proxy(Class<T> type, InvocationHandler handler) {
        return type.cast(Proxy.newProxyInstance(type.getClassLoader(), new Class<?>[] {type}, handler));
    }

    /** The constructors would start threads. */
    private static <T> T withFields(Class<T> type, Map<String, Object> values) throws Exception {
        T instance = ObjenesisHelper.newInstance(type);
        for (var value : values.entrySet()) {
            Field field = type.getDeclaredField(value.getKey());
            field.setAccessible(true);
            field.set(instance, value.getValue());
        }
        return instance;
    }
}
