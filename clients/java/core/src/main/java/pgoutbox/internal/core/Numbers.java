package pgoutbox.internal.core;

/** What the codecs check of numbers. */
public final class Numbers {
    private Numbers() {}

    /** Jackson would write a string, which no other language reads as a number. */
    public static void requireFinite(double... numbers) {
        for (double number : numbers) {
            if (!Double.isFinite(number)) {
                throw new IllegalArgumentException("JSON cannot hold " + number);
            }
        }
    }
}
