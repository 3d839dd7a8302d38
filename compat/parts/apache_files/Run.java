package adapter;

import java.io.*;
import java.nio.file.*;
import java.util.*;
import java.util.regex.Pattern;
import org.junit.platform.engine.*;
import org.junit.platform.engine.discovery.DiscoverySelectors;
import org.junit.platform.engine.support.descriptor.MethodSource;
import org.junit.platform.launcher.*;
import org.junit.platform.launcher.core.*;

/**
 * Runs each argument CLASS#REGEX: the methods of a class that match. The file CLASS.tsv appears when they have
 * ended, with a line for each test: its name, its outcome, and why it did not pass.
 */
public class Run implements TestExecutionListener {
    static final Path LOGS = Path.of(System.getProperty("logs"));
    /** Tests replace the standard streams. */
    private static final PrintStream OUT = System.out;
    private static final Pattern CLUSTER_TYPE = Pattern.compile("Type=Raft-(\\w+)");
    private static final Pattern INTERNALS = Pattern.compile("needs Kafka's <(.+?)>");

    private final String className;
    private final List<String> lines = new ArrayList<>();
    private final Map<String, Integer> variants = new HashMap<>();

    private Run(String className) {
        this.className = className;
    }

    public static void main(String[] arguments) throws Exception {
        var launcher = LauncherFactory.create();
        for (String argument : arguments) {
            String[] parts = argument.split("#");
            PostDiscoveryFilter filter = test -> FilterResult.includedIf(
                !(test.getSource().orElse(null) instanceof MethodSource method)
                    || method.getMethodName().matches(parts[1]));
            var request = LauncherDiscoveryRequestBuilder.request()
                .selectors(DiscoverySelectors.selectClass(parts[0]))
                .filters(filter)
                .configurationParameter("junit.jupiter.extensions.autodetection.enabled", "true")
                .configurationParameter("junit.jupiter.execution.timeout.default", "5m");
            var run = new Run(parts[0]);
            launcher.execute(request.build(), run);
            Node.discardAll();
            Files.move(Files.write(LOGS.resolve("pending"), run.lines), LOGS.resolve(parts[0] + ".tsv"));
        }
        Runtime.getRuntime().halt(0);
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
        Node.crash = null;
        Node.log = LOGS.resolve(className + "." + method(test) + ".log");
    }

    @Override
    public void executionFinished(TestIdentifier test, TestExecutionResult result) {
        Throwable error = result.getThrowable().orElse(null);
        String internals = missingInternals(error);
        if (Node.crash != null) {
            report(test, "failed", Node.crash);
        } else if (internals != null) {
            report(test, "internals", internals);
        } else if (result.getStatus() == TestExecutionResult.Status.ABORTED) {
            report(test, "skipped", "");
        } else if (error != null) {
            report(test, "failed", summary(error));
            error.printStackTrace(OUT);
        } else if (test.isTest()) {
            report(test, "passed", "");
        }
        Node.crash = null;
    }

    private void report(TestIdentifier test, String outcome, String detail) {
        // The order of the cluster types varies between runs, so each counts its own variants.
        var type = CLUSTER_TYPE.matcher(test.getDisplayName());
        String name = className + "." + method(test) + "[" + (type.find() ? type.group(1) + " " : "");
        String line = name + variants.merge(name, 1, Integer::sum) + "]\t" + outcome + "\t" + detail;
        lines.add(line);
        OUT.println(line);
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
