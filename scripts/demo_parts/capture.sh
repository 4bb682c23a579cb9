# shellcheck shell=bash disable=SC2154
# The part of scripts/demo --managed that captures a table, and builds a copy of it from the stream.

change_products() {
	sql -o /dev/null -e <<-'SQL' 2>&1 | sed 's/^/  /'
		CREATE TABLE shop.products (sku text PRIMARY KEY, price numeric, our_cost numeric);
		INSERT INTO shop.products VALUES ('tea', 9.90, 4.10), ('cup', 6.50, 1.20);
		SELECT outbox.capture('shop.products', 'product', columns => '{sku, price}');
		CALL outbox.backfill('shop.products');
		INSERT INTO shop.products VALUES ('pot', 24.00, 9.00);
		UPDATE shop.products SET price = 19.00 WHERE sku = 'pot';
		UPDATE shop.products SET sku = 'green-tea' WHERE sku = 'tea';
		DELETE FROM shop.products WHERE sku = 'cup';
	SQL
}

# The copy has the last event of each aggregate, unless that says "deleted".
copy_products_from_stream() {
	local end=$((SECONDS + 120))
	until [ "$(sql -c 'SELECT events FROM outbox.source_waiting(1)')" = 0 ]; do
		[ "$SECONDS" -lt "$end" ] || die 'after two minutes, events of the captured table are still waiting'
		sleep 0.1
	done
	"$natstool" dump OUTBOX | awk -F '\t' -v OFS='\t' 'match($0, /\tce-type=product\.[a-z]+/) {
		print $1, substr($0, RSTART + length("\tce-type="), RLENGTH - length("\tce-type=")), $5
	}' >"$WORK/products.tsv"
	sql <<-SQL
		CREATE TABLE shop.product_events (seq bigint, type text, payload text);
		\copy shop.product_events FROM '$WORK/products.tsv'
		UPDATE shop.product_events SET payload = convert_from(decode(payload, 'base64'), 'UTF8');
		CREATE TABLE shop.product_copy AS
		SELECT sku, price
		FROM (SELECT DISTINCT ON (p.sku) p.*, e.type
		      FROM shop.product_events e, json_to_record(e.payload::json) p (sku text, price numeric)
		      ORDER BY p.sku, e.seq DESC) latest
		WHERE type <> 'product.deleted';
	SQL
}

show_captured_table() {
	title "A captured table needs no call of enqueue()"
	change_products
	copy_products_from_stream
	title "Its events, as they are in the stream"
	sql -c "SELECT format('  %-18s %s', type, payload) FROM shop.product_events ORDER BY seq"
	say
	expect "a consumer that applies them has the rows of the table" \
		'SELECT count(*) FROM shop.products p FULL JOIN shop.product_copy c USING (sku)
		 WHERE p.price IS DISTINCT FROM c.price'
	expect "the column that is not listed stayed in the database" \
		"SELECT count(*) FROM shop.product_events WHERE payload LIKE '%our_cost%'"
}
