package pgoutbox.internal.driver;

import java.util.ArrayList;
import java.util.List;
import java.util.Locale;

/** Reduces SQL to lower case, with "?" for each string or quoted name, and one space for comments and white space. */
final class Skeleton {
    private final String sql;

    private Skeleton(String sql) {
        this.sql = sql;
    }

    /** Returns the skeletons of a text's statements. */
    static List<String> statementsOf(String sql) {
        return new Skeleton(sql).statements();
    }

    /** Returns the keyword with which a statement begins, or the empty text. */
    static String verbOf(String statement) {
        return statement.substring(0, new Skeleton(statement).endOfWord(0));
    }

    private List<String> statements() {
        List<String> statements = new ArrayList<>();
        StringBuilder statement = new StringBuilder();
        int start = 0;
        while (start < sql.length()) {
            int end = append(start, statement);
            if (sql.charAt(start) == ';' || end >= sql.length()) {
                statements.add(statement.toString().strip().toLowerCase(Locale.ROOT));
                statement.setLength(0);
            }
            start = end;
        }
        statements.removeIf(String::isEmpty);
        return statements;
    }

    /** Appends the token that begins here, and returns its end. Each endOf method returns start if it finds none. */
    private int append(int start, StringBuilder statement) {
        int end = endOfSpace(start);
        if (end > start) {
            if (!statement.isEmpty() && statement.charAt(statement.length() - 1) != ' ') {
                statement.append(' ');
            }
            return end;
        }
        end = endOfQuoted(start);
        if (end > start) {
            statement.append('?');
            return end;
        }
        end = Math.max(endOfWord(start), start + 1);
        statement.append(sql, start, end);
        return end;
    }

    private int endOfWord(int start) {
        int i = start;
        while (i < sql.length() && isOfWord(sql.charAt(i), i == start)) {
            i++;
        }
        return i;
    }

    private static boolean isOfWord(char c, boolean isFirst) {
        return c >= 0x80 || c == '_' || Character.isLetter(c) || (!isFirst && (c == '$' || Character.isDigit(c)));
    }

    private int endOfSpace(int start) {
        if (sql.charAt(start) <= ' ' || sql.charAt(start) == ';') {
            return start + 1;
        }
        if (sql.startsWith("/*", start)) {
            return endOfComment(start);
        }
        int i = start;
        if (sql.startsWith("--", start)) {
            while (i < sql.length() && sql.charAt(i) != '\n' && sql.charAt(i) != '\r') {
                i++;
            }
        }
        return i;
    }

    private int endOfComment(int start) {
        int depth = 1;
        int i = start + 2;
        while (i < sql.length() && depth > 0) {
            int change = sql.startsWith("/*", i) ? 1 : sql.startsWith("*/", i) ? -1 : 0;
            depth += change;
            i += change == 0 ? 1 : 2;
        }
        return i;
    }

    private int endOfQuoted(int start) {
        return switch (sql.charAt(start)) {
            case '\'', '"' -> endOfDelimited(start, false);
            case 'e', 'E' -> sql.startsWith("'", start + 1) ? endOfDelimited(start + 1, true) : start;
            case '$' -> endOfDollarQuoted(start);
            default -> start;
        };
    }

    private int endOfDelimited(int start, boolean hasEscapes) {
        char quote = sql.charAt(start);
        int i = start + 1;
        while (i < sql.length()) {
            char c = sql.charAt(i++);
            if ((c == '\\' && hasEscapes) || (c == quote && i < sql.length() && sql.charAt(i) == quote)) {
                i++;
            } else if (c == quote) {
                return i;
            }
        }
        return sql.length();
    }

    private int endOfDollarQuoted(int start) {
        int closing = sql.indexOf('$', start + 1);
        if (closing < 0 || endOfWord(start + 1) < closing) {
            return start;
        }
        String tag = sql.substring(start, closing + 1);
        int end = sql.indexOf(tag, closing + 1);
        return end < 0 ? sql.length() : end + tag.length();
    }
}
