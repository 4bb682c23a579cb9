package pgoutbox.springtests;

import org.springframework.boot.jdbc.test.autoconfigure.JdbcTest;

@JdbcTest
class JdbcSliceTest extends JdbcSlice {}
