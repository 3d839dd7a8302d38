package adapter;

import java.net.InetAddress;
import java.util.*;
import java.util.concurrent.ConcurrentHashMap;
import javax.security.auth.login.Configuration;
import kafka.cluster.EndPoint;
import kafka.server.*;
import org.apache.kafka.common.metadata.FeatureLevelRecord;
import org.apache.kafka.common.network.ListenerName;
import org.apache.kafka.common.security.auth.*;
import org.apache.kafka.common.security.authenticator.DefaultKafkaPrincipalBuilder;
import org.apache.kafka.common.utils.Utils;
import org.apache.kafka.metadata.authorizer.StandardAuthorizer;
import scala.jdk.javaapi.CollectionConverters;

/** The current test's cluster: a node for each of its brokers, and usually none for its controllers. */
public class Cluster {
    /** How the settings of each port begin. */
    private static final String[] PORTS = {"KAFKA_", "KAFKA_INTERNAL_"};
    private static final int STAND_IN_ID = 1000;
    private static final Map<Integer, Member> MEMBERS = new ConcurrentHashMap<>();
    private static final Set<String> USERS = new HashSet<>();
    private static Map<String, Object> controllerConfigs = Map.of();
    private static Node founder;

    /** The ports are those that clients use, by the name of the listener. */
    private record Member(Node node, Map<String, Integer> ports, List<Relay> relays) { }

    /** Kafka's harnesses construct their controllers before they start any broker. */
    public static synchronized void begin(ControllerServer controller) throws Exception {
        killAll();
        Node.discardAll();
        MEMBERS.clear();
        USERS.clear();
        founder = null;
        controllerConfigs = new HashMap<>(controller.config().originals());
        // Kafka has three switches for the consumer protocol, and Malachi only the config. Level 0 has no record.
        boolean hasFeature = controller.bootstrapMetadata().records().stream().anyMatch(
            it -> it.message() instanceof FeatureLevelRecord feature && feature.name().equals("group.version"));
        if (!hasFeature || !controller.config().isNewGroupCoordinatorEnabled()) {
            controllerConfigs.put("group.coordinator.rebalance.protocols", "classic");
        }
    }

    public static synchronized void start(KafkaBroker broker) throws Exception {
        if (isRunning(broker)) return;
        KafkaConfig config = broker.config();
        refusePlugins(config);
        if (!MEMBERS.containsKey(config.nodeId())) {
            var node = new Node(config.nodeId(), founder);
            if (founder == null) founder = node;
            MEMBERS.put(node.id, new Member(node, new ConcurrentHashMap<>(), new ArrayList<>()));
        }
        Member member = MEMBERS.get(config.nodeId());
        var configs = new HashMap<>(config.originals());
        configs.putAll(controllerConfigs);
        // A controller that is also a broker has a rack of its own.
        configs.compute("broker.rack", (name, rack) -> config.originals().get(name));
        configs.put("listeners", config.originals().get("listeners"));
        var settings = Settings.of(configs);
        settings.put("GROUP_ACL_STRICT", hasAuthorizer(config));
        settings.put("DEFAULT_USERS", initialUsers(config));
        boolean hasScram = config.getList("sasl.enabled.mechanisms").toString().contains("SCRAM");
        settings.put("KAFKA_SCRAM", hasScram);
        // The adapter itself logs in with PLAIN, so that is always offered.
        if (!hasScram) settings.put("KAFKA_SASL_MECHANISMS", "PLAIN");
        openListeners(member, config, settings);
        member.node.start(settings);
        boolean testsFollowerReads = config.originals().containsKey("replica.selector.class");
        if (testsFollowerReads && MEMBERS.size() == 2) startStandIn(config, new HashMap<>(settings));
        if (hasMajority()) Node.awaitMembers(running());
        // A user who only has a SCRAM credential or a certificate has no permissions.
        if ((hasScram || settings.containsKey("MTLS_AUTH")) && !hasAuthorizer(config)) Views.allowEveryone();
    }

    /**
     * Takes the controller's place, so that one of two brokers can stop. It needs a Kafka port, because any node may
     * coordinate a group.
     */
    private static void startStandIn(KafkaConfig config, Map<String, Object> settings) throws Exception {
        var member = new Member(new Node(STAND_IN_ID, founder), new ConcurrentHashMap<>(), new ArrayList<>());
        MEMBERS.put(STAND_IN_ID, member);
        settings.put("NODE_ATTRIBUTES", "rack=controller");
        openListeners(member, config, settings);
        member.node.start(settings);
    }

    /** Kafka's shutdown returns once the cluster knows of it. */
    public static synchronized void stop(KafkaBroker broker) throws Exception {
        if (!isRunning(broker)) return;
        if (running().size() == MEMBERS.size()) {
            for (Node node : running()) Node.await("node " + node.id + " to be ready", node::isReady);
            if (MEMBERS.size() >= 5) {
                // The metadata survives two stops with five members, which it would otherwise get after a minute.
                founder.runCli("config", "set", "vnode.replication.factor=5");
                founder.runCli("cluster", "wait");
            }
        }
        kill(MEMBERS.get(broker.config().nodeId()));
        if (hasMajority()) Node.awaitMembers(running());
    }

    /** At the end of a test, nothing needs to wait for the survivors. */
    public static synchronized void killIfAll(int brokers) throws Exception {
        if (brokers >= MEMBERS.keySet().stream().filter(id -> id != STAND_IN_ID).count()) killAll();
    }

    public static synchronized void killAll() throws Exception {
        for (Member member : MEMBERS.values()) kill(member);
    }

    private static void kill(Member member) throws Exception {
        member.node.kill();
        for (Relay relay : member.relays) relay.close();
        member.relays.clear();
    }

    public static boolean isRunning(KafkaBroker broker) {
        Member member = MEMBERS.get(broker.config().nodeId());
        return member != null && member.node.isRunning();
    }

    /** Every node acts as a controller, so the controllers' listener is any of its own. */
    public static int port(int id, ListenerName listener) {
        var ports = ports(id);
        return ports.getOrDefault(listener.value(), Collections.min(ports.values()));
    }

    static Map<String, Integer> ports(int id) {
        return MEMBERS.get(id).ports;
    }

    static List<Node> running() {
        return MEMBERS.values().stream().map(Member::node).filter(Node::isRunning).toList();
    }

    /** Another node answers for a controller, and for a broker that is down. */
    static Node node(KafkaConfig config) {
        return running().stream().filter(node -> node.id == config.nodeId()).findAny().orElse(running().get(0));
    }

    private static boolean hasMajority() {
        return 2 * running().size() > MEMBERS.size();
    }

    static boolean hasAuthorizer(KafkaConfig config) {
        return !config.getString("authorizer.class.name").isEmpty();
    }

    private static void refusePlugins(KafkaConfig config) {
        if (!List.of("", StandardAuthorizer.class.getName()).contains(config.getString("authorizer.class.name"))) {
            throw Run.needsInternals("authorizer plugin");
        }
        if (config.remoteLogManagerConfig().isRemoteStorageSystemEnabled()) {
            throw Run.needsInternals("remote storage plugin");
        }
    }

    private static List<EndPoint> listeners(KafkaConfig config) {
        return CollectionConverters.asJava(config.dataPlaneListeners());
    }

    private static void openListeners(Member member, KafkaConfig config, Map<String, Object> settings)
            throws Exception {
        int[] own = member.node.kafkaPorts;
        var listeners = listeners(config);
        for (int index = 0; index < listeners.size(); index++) {
            ListenerName name = listeners.get(index).listenerName();
            if (listeners.get(index).port() != 0) own[index] = listeners.get(index).port();
            settings.put(PORTS[index] + "TLS", listeners.get(index).securityProtocol().name.endsWith("SSL"));
            var type = (Class<?>) config.valuesWithPrefixOverride(name.configPrefix()).get("principal.builder.class");
            if (type == DefaultKafkaPrincipalBuilder.class) {
                member.ports.put(name.value(), own[index]);
            } else {
                member.ports.putIfAbsent(name.value(), Node.freePort());
                var builder = (KafkaPrincipalBuilder) Utils.newInstance(type);
                var context = new PlaintextAuthenticationContext(InetAddress.getLoopbackAddress(), name.value());
                if (hasAuthorizer(config)) seedUser(config, builder.build(context).getName(), settings);
                int port = member.ports.get(name.value());
                int target = own[index];
                member.relays.add(
                    new Relay(port, () -> member.node.logIn(target, ensureUser(config, builder.build(context)))));
            }
            settings.put(PORTS[index] + "ADVERTISED_ADDRESS", "localhost:" + member.ports.get(name.value()));
            for (EndPoint chosen : CollectionConverters.asJava(config.effectiveAdvertisedBrokerListeners())) {
                if (chosen.listenerName().equals(name) && chosen.port() != listeners.get(index).port()) {
                    settings.put(PORTS[index] + "ADVERTISED_ADDRESS", chosen.host() + ":" + chosen.port());
                }
            }
        }
        if (listeners.size() > 1) settings.put("KAFKA_INTERNAL_PORT", own[1]);
    }

    /** ANONYMOUS, and the users of the broker's login modules for PLAIN and SCRAM. */
    private static String initialUsers(KafkaConfig config) {
        var passwords = new TreeMap<String, Object>(Map.of("ANONYMOUS", Node.PASSWORD));
        for (EndPoint listener : listeners(config)) {
            if (!listener.securityProtocol().name.startsWith("SASL")) continue;
            var jaas = Configuration.getConfiguration();
            var modules = jaas.getAppConfigurationEntry(listener.listenerName().value().toLowerCase() + ".KafkaServer");
            for (var module : modules == null ? jaas.getAppConfigurationEntry("KafkaServer") : modules) {
                var options = module.getOptions();
                if (options.get("username") instanceof String name) passwords.put(name, options.get("password"));
                for (var option : options.entrySet()) {
                    if (!option.getKey().startsWith("user_")) continue;
                    passwords.put(option.getKey().substring("user_".length()), option.getValue());
                }
            }
        }
        var users = new StringJoiner(";");
        for (var user : passwords.entrySet()) {
            users.add(user.getKey() + ":" + user.getValue() + ":" + permissions(config, user.getKey()));
        }
        return users.toString();
    }

    /** Some tests give a new connection half a second, which is too short to create its user. */
    private static void seedUser(KafkaConfig config, String name, Map<String, Object> settings) {
        synchronized (USERS) {
            if (name.equals("ANONYMOUS") || !USERS.add(name)) return;
        }
        String user = name + ":" + Node.PASSWORD + ":" + permissions(config, name);
        settings.put("DEFAULT_USERS", settings.get("DEFAULT_USERS") + ";" + user);
    }

    private static String ensureUser(KafkaConfig config, KafkaPrincipal principal) throws Exception {
        String name = principal.getName();
        synchronized (USERS) {
            if (!name.equals("ANONYMOUS") && USERS.add(name)) {
                var command = new ArrayList<>(List.of("user", "create", name, Node.PASSWORD));
                if (!permissions(config, name).isEmpty()) command.add("--perms=" + permissions(config, name));
                node(config).runCli(command.toArray(String[]::new));
            }
        }
        return name;
    }

    private static String permissions(KafkaConfig config, String user) {
        var superUsers = List.of(String.valueOf(config.originals().get("super.users")).split(";"));
        return hasAuthorizer(config) && !superUsers.contains("User:" + user) ? "" : Node.ALL_PERMISSIONS;
    }
}
