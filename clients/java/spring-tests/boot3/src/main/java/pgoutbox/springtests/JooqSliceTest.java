package pgoutbox.springtests;

import org.springframework.boot.test.autoconfigure.jooq.JooqTest;

@JooqTest
class JooqSliceTest extends JdbcSlice {}
