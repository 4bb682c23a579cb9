package shop;

import java.math.BigDecimal;

record Placed(int id, BigDecimal total) {}
