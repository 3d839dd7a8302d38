package adapter;

import java.io.*;
import java.net.*;
import java.nio.ByteBuffer;
import java.nio.file.*;
import java.util.*;
import java.util.concurrent.*;
import java.util.function.IntUnaryOperator;
import javax.net.SocketFactory;
import org.apache.kafka.common.message.*;
import org.apache.kafka.common.protocol.Errors;
import org.apache.kafka.common.requests.*;
import org.apache.kafka.common.utils.Utils;

/** One process of Malachi. It keeps its ports and its data when it is killed. */
public class Node {
    /** Of the adapter's own user, and of the users that tests give none. */
    static final String PASSWORD = "only for these tests";
    static final String ALL_PERMISSIONS = "admin,produce,consume";
    static final String OPEN_TO_ALL = "ANONYMOUS:" + PASSWORD + ":" + ALL_PERMISSIONS;
    private static final String USER = "adapter";
    /** Null in a run on Kafka. */
    static final String BINARY = System.getProperty("malachi");
    private static final List<Node> ALL = new CopyOnWriteArrayList<>();
    /** Below the ephemeral ports, so that no connection takes the port of a node that is down. */
    private static final int FIRST_PORT = 28_000;
    private static final int BLOCK_PORTS = 500;
    private static final int BLOCKS = 9;
    /** The first port of a block. While it is bound, other runs keep out of that block. */
    private static ServerSocket claim;
    private static int portsTried;

    static volatile Path log;
    static volatile String crash;
    /** Whether a node has been running during the current test. */
    static volatile boolean hasRun;

    final int id;
    final int[] kafkaPorts = {freePort(), freePort()};
    private final int nativePort = freePort();
    private final int peerPort = freePort();
    private final int httpPort = freePort();
    private final Node seed;
    private final File directory = Files.createTempDirectory("malachi").toFile();
    private volatile Process process;
    private volatile SocketFactory sockets = SocketFactory.getDefault();
    private Socket connection;
    /** A login hashes a password, which is a tenth of the cost of a short test. */
    private boolean needsLogin;

    /** Without a seed, the node founds a cluster. */
    public Node(int id, Node seed) throws IOException {
        this.id = id;
        this.seed = seed == null ? this : seed;
        ALL.add(this);
    }

    /** The settings lack their prefix. DEFAULT_USERS must include ANONYMOUS. */
    public void start(Map<String, Object> settings) throws Exception {
        sockets = Tls.sockets(settings);
        var all = new HashMap<>(settings);
        all.put("CONFIG_ENV", "dev");
        all.put("CONSOLE_ENABLED", false);
        all.put("NODE_NAME", "n" + id);
        all.put("KAFKA_BROKER_ID", id);
        all.put("SEED_NODES", "n" + seed.id + "@127.0.0.1:" + seed.peerPort);
        all.put("CLUSTER_SECRET", PASSWORD);
        all.put("BOOTSTRAP_WAIT_MS", 0);
        all.put("PEER_ADDRESS", "127.0.0.1:" + peerPort);
        all.put("PEER_PORT", peerPort);
        all.put("TCP_PORT", nativePort);
        all.put("DASHBOARD_PORT", httpPort);
        all.put("KAFKA_PORT", kafkaPorts[0]);
        all.putIfAbsent("KAFKA_ADVERTISED_ADDRESS", address());
        all.put("KAFKA_ANONYMOUS_USER", "ANONYMOUS");
        needsLogin = !all.get("DEFAULT_USERS").equals(OPEN_TO_ALL) || Boolean.TRUE.equals(all.get("GROUP_ACL_STRICT"));
        all.put("DEFAULT_USERS", USER + ":" + PASSWORD + ":" + ALL_PERMISSIONS + ";" + all.get("DEFAULT_USERS"));
        process = launch(all, "server");
        hasRun = true;
    }

    public String address() {
        return "localhost:" + kafkaPorts[0];
    }

    boolean isRunning() {
        return process != null;
    }

    static boolean isAnyRunning() {
        return ALL.stream().anyMatch(Node::isRunning);
    }

    /** Sends SIGKILL. */
    public synchronized void kill() throws Exception {
        if (process == null) return;
        noteCrash();
        process.destroyForcibly().waitFor();
        process = null;
        disconnect();
    }

    /** A cluster that serves a whole class is not stopped between its tests. */
    static void noteCrashes() {
        for (Node node : ALL) node.noteCrash();
    }

    private void noteCrash() {
        Process started = process;
        if (started != null && !started.isAlive()) crash = "node " + id + " exited by itself";
    }

    static void discardAll() throws Exception {
        for (Node node : ALL) {
            node.kill();
            Utils.delete(node.directory);
        }
        ALL.clear();
    }

    /** Waits until each of these nodes lists exactly them. */
    public static void awaitMembers(List<Node> nodes) throws Exception {
        var ids = Set.copyOf(nodes.stream().map(node -> node.id).toList());
        var request = new MetadataRequest.Builder(List.of(), false);
        for (Node node : nodes) {
            await("node " + node.id + " to list " + ids,
                () -> node.<MetadataResponse>ask(request).brokersById().keySet().equals(ids));
        }
    }

    /** Whether the node has caught up and votes, so that another one may stop. */
    boolean isReady() throws IOException {
        requireAlive();
        try (var socket = new Socket("127.0.0.1", httpPort)) {
            socket.getOutputStream().write("GET /ready HTTP/1.1\r\nHost: localhost\r\n\r\n".getBytes());
            return new String(socket.getInputStream().readNBytes(12)).endsWith("200");
        }
    }

    void runCli(String... arguments) throws Exception {
        var settings = Map.<String, Object>of("PORT", nativePort, "PROFILE", "none", "USER", USER, "PASS", PASSWORD);
        if (launch(settings, arguments).waitFor() != 0) throw new IOException(List.of(arguments) + " failed");
    }

    /** Sends a request as an administrator. */
    synchronized <T extends AbstractResponse> T ask(AbstractRequest.Builder<?> request) throws IOException {
        requireAlive();
        try {
            if (connection == null) connection = needsLogin ? logIn(kafkaPorts[0], USER) : connect(kafkaPorts[0]);
            return exchange(connection, request);
        } catch (IOException error) {
            disconnect();
            throw error;
        }
    }

    private void requireAlive() {
        if (process == null || !process.isAlive()) throw new IllegalStateException("node " + id + " is down");
    }

    private void disconnect() throws IOException {
        if (connection != null) connection.close();
        connection = null;
    }

    private Socket connect(int port) throws IOException {
        var socket = sockets.createSocket("127.0.0.1", port);
        socket.setTcpNoDelay(true);
        socket.setSoTimeout(60_000);
        return socket;
    }

    Socket logIn(int port, String user) throws IOException {
        var socket = connect(port);
        exchange(socket, new SaslHandshakeRequest.Builder(new SaslHandshakeRequestData().setMechanism("PLAIN")));
        var login = new SaslAuthenticateRequestData().setAuthBytes(("\0" + user + "\0" + PASSWORD).getBytes());
        SaslAuthenticateResponse response = exchange(socket, new SaslAuthenticateRequest.Builder(login));
        if (response.error() == Errors.NONE) return socket;
        socket.close();
        throw new IOException(response.errorMessage());
    }

    @SuppressWarnings("unchecked")
    private static <T> T exchange(Socket socket, AbstractRequest.Builder<?> builder) throws IOException {
        var request = builder.build();
        var header = new RequestHeader(request.apiKey(), request.version(), USER, 0);
        var body = request.serializeWithHeader(header);
        var frame = ByteBuffer.allocate(4 + body.remaining()).putInt(body.remaining()).put(body);
        socket.getOutputStream().write(frame.array());
        var input = new DataInputStream(socket.getInputStream());
        return (T) AbstractResponse.parseResponse(ByteBuffer.wrap(input.readNBytes(input.readInt())), header);
    }

    /** A node that cannot be reached does not meet the condition yet. */
    public static void await(String what, Callable<Boolean> condition) throws Exception {
        long deadline = System.nanoTime() + TimeUnit.MINUTES.toNanos(1);
        IOException last = null;
        for (int pause = 20; System.nanoTime() < deadline; pause = Math.min(pause + 10, 250)) {
            try {
                if (condition.call()) return;
            } catch (IOException error) {
                last = error;
            }
            Thread.sleep(pause);
        }
        throw new AssertionError("timed out waiting for " + what, last);
    }

    private Process launch(Map<String, Object> settings, String... arguments) throws IOException {
        var builder = new ProcessBuilder(BINARY).directory(directory).redirectErrorStream(true);
        builder.command().addAll(List.of(arguments));
        builder.environment().keySet().removeIf(name -> name.startsWith("MALACHI_"));
        for (var setting : settings.entrySet()) {
            builder.environment().put("MALACHI_" + setting.getKey(), setting.getValue().toString());
        }
        return builder.redirectOutput(ProcessBuilder.Redirect.appendTo(log.toFile())).start();
    }

    static synchronized int freePort() throws IOException {
        if (claim == null) claim = bindAny(BLOCKS, block -> FIRST_PORT + block * BLOCK_PORTS);
        try (var socket = bindAny(BLOCK_PORTS, attempt -> claim.getLocalPort() + portsTried++ % BLOCK_PORTS)) {
            return socket.getLocalPort();
        }
    }

    private static ServerSocket bindAny(int attempts, IntUnaryOperator port) throws IOException {
        for (int attempt = 0; ; attempt++) {
            try {
                return new ServerSocket(port.applyAsInt(attempt));
            } catch (BindException taken) {
                if (attempt + 1 == attempts) throw taken;
            }
        }
    }
}
