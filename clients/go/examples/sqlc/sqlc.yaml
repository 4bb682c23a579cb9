version: "2"
sql:
  - engine: postgresql
    schema:
      - ../../../../examples/schema.sql
      - ../../../../examples/queue.sql
    queries: query.sql
    gen:
      go:
        out: shop
        sql_package: pgx/v5
        omit_unused_structs: true
        overrides:
          - { column: "*.total", go_type: string }
          - { column: orders.id, go_type: int }
          - { column: invoices.order_id, go_type: int }
