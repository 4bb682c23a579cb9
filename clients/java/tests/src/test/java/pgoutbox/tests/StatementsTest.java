package pgoutbox.tests;

import static org.assertj.core.api.Assertions.assertThat;

import java.lang.reflect.Field;
import java.util.ArrayList;
import java.util.List;
import java.util.regex.Pattern;
import org.junit.jupiter.api.Test;
import pgoutbox.internal.core.Sql;

/** The protocol is in the database's functions, so the worker's statements touch no table. */
class StatementsTest {
    private static final Pattern TOUCHES_A_TABLE =
            Pattern.compile("\\b(INSERT|UPDATE|DELETE|MERGE|LOCK|TABLE)\\b|\\b(FROM|JOIN) (?![\\w.]+\\()");

    @Test
    void eachStatementOnlyCallsFunctions() throws IllegalAccessException {
        List<String> statements = new ArrayList<>();
        for (Field field : Sql.class.getFields()) {
            statements.add((String) field.get(null));
        }
        assertThat(statements).isNotEmpty().noneMatch(TOUCHES_A_TABLE.asPredicate());
        assertThat("SELECT attempts FROM outbox.queued_message").containsPattern(TOUCHES_A_TABLE);
    }
}
