-- name: CreateOrder :exec
INSERT INTO orders (id, total) VALUES ($1, $2);

-- name: CreateInvoice :exec
INSERT INTO invoices (order_id, total) VALUES ($1, $2);

-- name: CreateInvoices :batchexec
INSERT INTO invoices (order_id, total) VALUES ($1, $2);

-- name: CopyInvoices :copyfrom
INSERT INTO invoices (order_id, total) VALUES ($1, $2);
