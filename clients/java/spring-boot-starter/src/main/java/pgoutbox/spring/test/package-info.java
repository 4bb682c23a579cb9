/** Tests a Spring application's producers and handlers without NATS. */
@NullMarked
package pgoutbox.spring.test;

import org.jspecify.annotations.NullMarked;
