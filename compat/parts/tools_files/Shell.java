import java.io.*;
import java.lang.reflect.InvocationTargetException;
import java.util.*;
import java.util.concurrent.*;
import org.apache.kafka.common.utils.internals.Exit;

/**
 * Runs many of Kafka's tools in one JVM, because starting one takes much longer than a command.
 *
 * <p>An input line has the tool's standard input, its class and its arguments, separated by tabs. The tool's
 * output is followed by a line "[exit STATUS]".
 */
class Shell {
    public static void main(String[] arguments) throws Exception {
        var commands = new BufferedReader(new InputStreamReader(System.in));
        for (String line; (line = commands.readLine()) != null; ) {
            System.out.println("\n[exit " + run(line.split("\t")) + "]");
        }
    }

    static int run(String[] words) throws Exception {
        var status = new CompletableFuture<Integer>();
        List<Runnable> shutdownHooks = new ArrayList<>();
        Exit.setShutdownHookAdder((name, hook) -> shutdownHooks.add(hook));
        Exit.setExitProcedure((code, message) -> {
            status.complete(code);
            // An exit never returns.
            new CompletableFuture<>().join();
        });
        System.setIn(new ByteArrayInputStream(words[0].translateEscapes().getBytes()));
        var main = Class.forName(words[1]).getMethod("main", String[].class);
        var tool = new Thread(() -> {
            try {
                main.invoke(null, (Object) Arrays.copyOfRange(words, 2, words.length));
                status.complete(0);
            } catch (InvocationTargetException | IllegalAccessException error) {
                System.out.println(error.getCause());
                status.complete(1);
            }
        });
        tool.setDaemon(true);
        tool.start();
        int code = status.get(2, TimeUnit.MINUTES);
        shutdownHooks.forEach(Runnable::run);
        return code;
    }
}
