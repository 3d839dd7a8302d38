package adapter;

import java.util.stream.Stream;
import org.junit.jupiter.api.extension.TestTemplateInvocationContext;

/** Many tests run twice: with separate controllers, and with combined ones. For Malachi, that is the same test. */
public class Variants {
    public static Stream<TestTemplateInvocationContext> of(Stream<TestTemplateInvocationContext> variants) {
        var all = variants.toList();
        var separate = all.stream().filter(it -> it.getDisplayName(1).contains("Type=Raft-Isolated")).toList();
        return (2 * separate.size() == all.size() ? separate : all).stream();
    }
}
