package pgoutbox.springtests;

import org.springframework.boot.test.autoconfigure.jdbc.JdbcTest;

@JdbcTest
class JdbcSliceTest extends JdbcSlice {}
