package adapter;

import java.io.*;
import java.nio.file.*;
import java.util.*;
import java.util.regex.Pattern;
import org.apache.kafka.common.utils.Utils;
import org.junit.platform.engine.*;
import org.junit.platform.engine.discovery.DiscoverySelectors;
import org.junit.platform.engine.support.descriptor.MethodSource;
import org.junit.platform.launcher.*;
import org.junit.platform.launcher.core.*;

/**
 * Runs each argument CLASS#REGEX: the methods of a class that match. Results appear in the files 0.tsv, 1.tsv and so
 * on. One lists the methods of a class as pending. Then each method gets one, with a line for each variant: its
 * name, its outcome, and why it did not pass.
 */
public class Run implements TestExecutionListener {
    static final Path LOGS = Path.of(System.getProperty("logs"));
    /** Tests replace the standard streams. */
    private static final PrintStream OUT = System.out;
    private static final Pattern INTERNALS = Pattern.compile("needs Kafka's <(.+?)>");
    private static final Pattern FRAMEWORK_FRAME = Pattern.compile("\t+at (java.base|org.junit).*\n");
    private static final Pattern LEFT_OUT = Pattern.compile(System.getProperty("leftOut"));
    private static int filesWritten;

    private final String className;
    private final Map<String, List<String>> linesByMethod = new HashMap<>();
    private final Set<Path> logs = new HashSet<>();
    /** The selected methods that have not ended. */
    private final Set<TestIdentifier> remaining;
    private long startMs;

    private Run(String className, TestPlan plan) {
        this.className = className;
        remaining = methods(plan);
    }

    public static void main(String[] arguments) {
        try {
            var launcher = LauncherFactory.create();
            for (String argument : arguments) runClass(launcher, argument.split("#")[0], argument.split("#")[1]);
            Files.createFile(Path.of("done"));
        } catch (Throwable error) {
            error.printStackTrace(OUT);
        }
        // Tests leave threads behind.
        Runtime.getRuntime().halt(0);
    }

    private static void runClass(Launcher launcher, String name, String wanted) throws Exception {
        var request = LauncherDiscoveryRequestBuilder.request()
            .selectors(DiscoverySelectors.selectClass(name))
            .configurationParameter("junit.jupiter.extensions.autodetection.enabled", "true")
            .configurationParameter("junit.jupiter.execution.timeout.default", "5m");
        var all = methods(launcher.discover(request.build()));
        publish(all.stream().map(test -> name + "." + method(test) + "[]\tpending").distinct().toList());
        PostDiscoveryFilter filter = test -> FilterResult.includedIf(
            test.getSource().orElse(null) instanceof MethodSource method
                && method.getMethodName().matches(wanted)
                && !LEFT_OUT.matcher(name + "." + method.getMethodName() + "[]").matches());
        var plan = launcher.discover(request.filters(filter).build());
        launcher.execute(plan, new Run(name, plan));
        Node.discardAll();
    }

    private static Set<TestIdentifier> methods(TestPlan plan) {
        var found = new HashSet<TestIdentifier>();
        for (var root : plan.getRoots()) found.addAll(plan.getDescendants(root));
        found.removeIf(Run::isClass);
        return found;
    }

    private static void publish(List<String> lines) {
        if (lines.isEmpty()) return;
        try {
            Files.move(Files.write(Path.of("partial"), lines), Path.of(filesWritten++ + ".tsv"));
        } catch (IOException error) {
            throw new UncheckedIOException(error);
        }
    }

    public static Error needsInternals(String what) {
        return new Error("needs Kafka's <" + what + ">");
    }

    /** What the test has asked for in vain, if that is why it failed. Some helpers pass on only the message. */
    private static String missingInternals(Throwable error) {
        for (Throwable cause = error; cause != null; cause = cause.getCause()) {
            var found = INTERNALS.matcher(cause.toString());
            if (found.find()) return found.group(1);
        }
        return null;
    }

    @Override
    public void executionStarted(TestIdentifier test) {
        startMs = System.currentTimeMillis();
        Node.crash = null;
        Node.hasRun = Node.isAnyRunning();
        Node.log = LOGS.resolve(className + "." + method(test) + ".log");
        if (logs.add(Node.log)) Node.log.toFile().delete();
        if (test.isTest()) log("=== " + test.getDisplayName());
    }

    @Override
    public void executionSkipped(TestIdentifier test, String reason) {
        executionFinished(test, TestExecutionResult.aborted(null));
    }

    @Override
    public void executionFinished(TestIdentifier test, TestExecutionResult result) {
        if (isClass(test)) {
            // If the class could not be set up, each of its methods has that outcome.
            for (var method : List.copyOf(remaining)) executionFinished(method, result);
            return;
        }
        Throwable error = result.getThrowable().orElse(null);
        String internals = missingInternals(error);
        Node.noteCrashes();
        if (Node.crash != null) {
            report(test, "failed", Node.crash);
        } else if (internals != null) {
            report(test, "internals", internals);
        } else if (result.getStatus() == TestExecutionResult.Status.ABORTED) {
            report(test, "skipped", "");
        } else if (error != null) {
            report(test, "failed", summary(error));
        } else if (test.isTest() && Node.BINARY != null && !Node.hasRun) {
            report(test, "left out", "Starts no broker.");
        } else if (test.isTest()) {
            report(test, "passed", "");
        }
        if (error != null) log(FRAMEWORK_FRAME.matcher(Utils.stackTrace(error)).replaceAll(""));
        Node.crash = null;
        if (remaining.remove(test)) publish(linesByMethod.getOrDefault(method(test), List.of()));
    }

    private void report(TestIdentifier test, String outcome, String detail) {
        var lines = linesByMethod.computeIfAbsent(method(test), method -> new ArrayList<>());
        String line = className + "." + method(test) + "[" + (lines.size() + 1) + "]\t" + outcome + "\t" + detail;
        lines.add(line);
        OUT.println(line);
        log("=== " + outcome + " after " + (System.currentTimeMillis() - startMs) + " ms");
    }

    private static void log(String text) {
        try {
            Files.writeString(Node.log, text + "\n", StandardOpenOption.CREATE, StandardOpenOption.APPEND);
        } catch (IOException error) {
            error.printStackTrace(OUT);
        }
    }

    private static boolean isClass(TestIdentifier test) {
        return !(test.getSource().orElse(null) instanceof MethodSource);
    }

    private static String method(TestIdentifier test) {
        return test.getSource().orElse(null) instanceof MethodSource source ? source.getMethodName() : "class";
    }

    private static String summary(Throwable error) {
        String place = Arrays.stream(error.getStackTrace())
            .filter(frame -> frame.getClassName().endsWith("Test"))
            .map(frame -> frame.getFileName() + ":" + frame.getLineNumber() + ": ")
            .findFirst()
            .orElse("");
        String text = error.toString().replaceAll("\\b(org|java)(\\.[a-z4]+)+\\.", "").replaceAll("\\s+", " ");
        return place + text.substring(0, Math.min(text.length(), 300));
    }
}
