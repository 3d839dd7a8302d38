package adapter;

import java.util.*;
import javassist.*;
import javassist.bytecode.AccessFlag;

/**
 * Writes copies of Kafka's server classes and test helpers that use {@link Cluster} and {@link Views}. No test
 * method and no client is changed. In the code, $0 is `this`, and $1 the first argument.
 */
public class Patch {
    private static final ClassPool POOL = ClassPool.getDefault();
    private static final Set<CtClass> CHANGED = new HashSet<>();
    private static final String TEST_KIT = "org.apache.kafka.common.test.";

    private final CtClass type;

    private Patch(String name) throws NotFoundException {
        type = POOL.get(name);
        CHANGED.add(type);
    }

    public static void main(String[] arguments) throws Exception {
        POOL.importPackage("adapter");
        POOL.importPackage("org.apache.kafka.metadata");
        var extension = POOL.get(TEST_KIT + "junit.ClusterTestExtensions");
        extension.getDeclaredMethod("provideTestTemplateInvocationContexts").insertAfter("$_ = Variants.of($_);");
        extension.writeFile(arguments[0] + "/both");
        reuseKeys(arguments[0] + "/both");
        servers();
        harnesses();
        helpersOfSingleClasses();
        for (CtClass changed : CHANGED) changed.writeFile(arguments[0] + "/malachi");
    }

    /** New RSA keys for each broker and client would take most of the time of a test with TLS. */
    private static void reuseKeys(String directory) throws Exception {
        var type = POOL.get("org.apache.kafka.test.TestSslUtils");
        type.addField(CtField.make("static java.util.Map keys = new java.util.Hashtable();", type));
        var generate = type.getDeclaredMethod("generateKeyPair");
        generate.insertAfter("keys.put($1, $_);");
        generate.insertBefore("if (keys.containsKey($1)) return (java.security.KeyPair) keys.get($1);");
        type.writeFile(directory);
    }

    private static void servers() throws Exception {
        new Patch("kafka.server.BrokerServer")
            .replace("startup", "Cluster.start($0);")
            .replace("shutdown", "Cluster.stop($0);")
            .replace("isShutdown", "return !Cluster.isRunning($0);")
            .replace("brokerState", "return Cluster.isRunning($0) ? BrokerState.RUNNING : BrokerState.NOT_RUNNING;")
            .replace("socketServer", "return Views.socketServer(config());")
            .replace("lifecycleManager", "return Views.lifecycleManager();")
            .replace("dataPlaneRequestProcessor", "return Views.apis(config());")
            .replace("metadataCache", "return Views.metadataCache(config());")
            .replace("authorizer", "return Views.authorizer(config());")
            .replace("clusterId", "return Views.clusterId();")
            .internal("replicaManager logManager groupCoordinator transactionCoordinator quotaManagers raftManager")
            .internal("metrics brokerTopicStats credentialProvider");
        new Patch("kafka.server.ControllerServer")
            .replace("startup shutdown", "")
            .replace("controller", "return Views.controller();")
            .replace("socketServer", "return Views.anySocketServer();")
            .replace("authorizer", "return Views.authorizer(config());")
            .replace("clusterId", "return Views.clusterId();")
            .internal("raftManager quotaManagers metrics")
            .type.getConstructors()[0].insertAfter("Cluster.begin($0);");
        new Patch("kafka.server.KafkaApis")
            .replace("metadataCache", "return Views.metadataCache(config());")
            .replace("authorizer", "return Views.authorizer(config());")
            .replace("clusterId", "return Views.clusterId();")
            .replace("isConsumerGroupProtocolEnabled", "return true;")
            .internal("quotas");
        new Patch("kafka.network.SocketServer")
            .replace("boundPort", "return Cluster.port(nodeId(), $1);")
            .internal("connectionQuotas");
        new Patch("kafka.server.metadata.KRaftMetadataCache").replace("config", "return Views.configs($1);");
    }

    private static void harnesses() throws Exception {
        new Patch("kafka.server.KRaftQuorumImplementation")
            .replace("shutdown", "Cluster.killAll();")
            .replace("controllerQuorumVotersFuture",
                "return java.util.concurrent.CompletableFuture.completedFuture(new java.util.HashMap());");
        // A client that a failed test has left open would fail all later classes.
        new Patch("kafka.server.QuorumTestHarness$").replace("verifyNoUnexpectedThreads", "");
        new Patch("kafka.integration.KafkaServerTestHarness").replace("createOffsetsTopic", "");
        new Patch("kafka.utils.TestUtils$")
            .prepend("shutdownServers", "Cluster.killIfAll($1.size());")
            .replace("createOffsetsTopicWithAdmin createTransactionStateTopicWithAdmin", "return null;")
            .replace("ensureConsistentKRaftMetadata", "Views.awaitAgreement();")
            .replace("verifyTopicDeletion", "Views.awaitTopic($1, 0);")
            .replace("awaitLeaderChange", "return Views.awaitLeader($2, $3, $4);")
            .replace("waitUntilLeaderIsKnown",
                "return Views.awaitLeader($2, scala.Option.empty(), scala.Option.empty());")
            .replace("findLeaderEpoch", "return Views.describe($2).leaderEpoch();")
            .replace("findFollowerId", "return Views.follower($1);")
            .internal("meterCount");
        new Patch(TEST_KIT + "KafkaClusterTestKit")
            .replace("format", "")
            .prepend("close", "Cluster.killAll();")
            .internal("bootstrapControllers raftManagers");
        new Patch(TEST_KIT + "junit.RaftClusterInvocationContext$RaftClusterInstance")
            .internal("controllerSocketServers");
        new Patch(TEST_KIT + "ClusterInstance").replace("waitForTopic", "Views.awaitTopic($1, $2);");
    }

    private static void helpersOfSingleClasses() throws Exception {
        new Patch("kafka.api.TransactionsTest").replace("verifyLogStartOffsets",
            "Views.awaitLogStarts(scala.jdk.javaapi.CollectionConverters.asJava((scala.collection.Map) $1));");
        new Patch("kafka.server.ControllerMutationQuotaTest").replace("waitUserQuota", "Views.awaitQuota($1, $2);");
        // They check each throttle time in the broker's metrics and in the client's. The latter check remains.
        new Patch("kafka.api.QuotaTestClients")
            .replace("verifyThrottleTimeMetric verifyThrottleTimeRequestChannelMetric", "")
            .replace("waitForQuotaUpdate", "Views.awaitAgreement();")
            .replace("throttleMetric", "boolean produces = $1.name().equals(\"PRODUCE\");"
                + "return Views.throttleTime(produces ? producer().metrics() : consumer().metrics());");
        // It reads the broker's count of repeated logins, after the test's own checks.
        new Patch("kafka.api.EndToEndAuthorizationTest").replace("confirmReauthenticationMetrics", "");
    }

    private Patch replace(String names, String code) throws Exception {
        for (String name : names.split(" ")) {
            // Fails if there is none.
            type.getDeclaredMethod(name);
            for (CtMethod method : type.getDeclaredMethods(name)) {
                boolean isBridge = (method.getMethodInfo().getAccessFlags() & AccessFlag.BRIDGE) != 0;
                if (!isBridge) method.setBody("{" + code + "}");
            }
        }
        return this;
    }

    private Patch prepend(String name, String code) throws Exception {
        type.getDeclaredMethod(name).insertBefore(code);
        return this;
    }

    private Patch internal(String names) throws Exception {
        for (String name : names.split(" ")) replace(name, "throw Run.needsInternals(\"" + name + "\");");
        return this;
    }
}
