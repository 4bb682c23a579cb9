package pgoutbox.springtests;

import org.springframework.boot.test.autoconfigure.orm.jpa.DataJpaTest;

@DataJpaTest
class JpaSliceTest extends JpaSlice {}
