package pgoutbox.spring.test;

import java.lang.annotation.Documented;
import java.lang.annotation.ElementType;
import java.lang.annotation.Inherited;
import java.lang.annotation.Retention;
import java.lang.annotation.RetentionPolicy;
import java.lang.annotation.Target;
import org.springframework.boot.autoconfigure.ImportAutoConfiguration;
import org.springframework.context.annotation.Import;
import org.springframework.test.context.TestPropertySource;

/**
 * Gives a test an {@link OutboxTester}, and keeps the workers from starting. Put it beside {@code @SpringBootTest}, or
 * beside a slice such as {@code @DataJpaTest}, which then also gets the starter's beans and the JSON mapper.
 */
@Documented
@Inherited
@Retention(RetentionPolicy.RUNTIME)
@Target(ElementType.TYPE)
@Import(OutboxTester.class)
@ImportAutoConfiguration
@TestPropertySource(properties = "outbox.workers.enabled=false")
public @interface AutoConfigureOutbox {}
