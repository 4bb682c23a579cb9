package pgoutbox.tests;

import static org.assertj.core.api.Assertions.assertThat;

import java.io.ByteArrayOutputStream;
import java.io.IOException;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import javax.tools.ToolProvider;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;

/** The wrong thing does not compile. */
class TypesTest {
    private static final String PROGRAM = """
            import pgoutbox.*;

            class Program {
                void run(Outbox outbox, QueueWorker.Builder worker, java.sql.Connection connection,
                        javax.sql.DataSource pool) throws Exception {
                    %s;
                }
            }""";

    @TempDir
    Path folder;

    @ParameterizedTest(name = "{2} for {1}")
    @CsvSource(delimiter = '|', textBlock = """
            outbox.enqueue(%s, "order", 1, "placed", 1)                         | connection   | pool
            new EventKind<>("order", "placed", Long.class).event(1, %s)         | 9950L        | 99.5
            worker.on("placed", Long.class, (c, event) -> event.payload().%s()) | longValue    | length
            worker.%s("placed", Long.class, (c, events) -> events.size())       | onBatch      | on
            """)
    void onlyTheRightCallCompiles(String call, String right, String wrong) throws IOException {
        assertThat(errorsOf(call.formatted(right))).isEmpty();
        assertThat(errorsOf(call.formatted(wrong))).contains("error");
    }

    private String errorsOf(String call) throws IOException {
        Path source = Files.writeString(folder.resolve("Program.java"), PROGRAM.formatted(call));
        ByteArrayOutputStream errors = new ByteArrayOutputStream();
        ToolProvider.getSystemJavaCompiler().run(null, null, errors, "-proc:none", source.toString());
        return errors.toString(StandardCharsets.UTF_8);
    }
}
