/** Traces and metrics with OpenTelemetry. */
@NullMarked
package pgoutbox.otel;

import org.jspecify.annotations.NullMarked;
