/** What a framework implements to bring its own JSON, transactions or telemetry. */
@NullMarked
package pgoutbox.spi;

import org.jspecify.annotations.NullMarked;
