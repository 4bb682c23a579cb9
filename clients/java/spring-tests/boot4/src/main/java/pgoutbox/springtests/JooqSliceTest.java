package pgoutbox.springtests;

import org.springframework.boot.jooq.test.autoconfigure.JooqTest;

@JooqTest
class JooqSliceTest extends JdbcSlice {}
