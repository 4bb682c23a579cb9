# shellcheck shell=bash disable=SC2154,SC2034
# The consumers of examples/node and examples/go, unchanged, beside a subscription whose handler does the same work.
# Rates are taken from the commit times of the inbox's rows, in the same way for all.

build_examples() {
	quietly npm --prefix "$WORK/src/examples/node" ci --ignore-scripts --no-audit --no-fund --loglevel=error
	quietly env GO111MODULE=off GOPATH=/usr/share/gocode GOCACHE="$WORK/go-cache" \
		/usr/bin/go build -o "$WORK/go-consumer" "$WORK/src/examples/go/consumer/main.go"
}

prepare_orders() {
	fresh_postgres 'track_commit_timestamp = on'
	new_database postgres
	sql <"$WORK/src/examples/schema.sql"
	sql <<-SQL
		CREATE FUNCTION handle(m outbox.message) RETURNS void LANGUAGE plpgsql AS \$\$
		BEGIN
			INSERT INTO revenue AS r (consumer, orders, total)
			VALUES ('subscription', 1, (m.payload ->> 'total')::numeric)
			ON CONFLICT (consumer) DO UPDATE SET orders = r.orders + 1, total = r.total + excluded.total;
		END \$\$;
		DO \$\$
		BEGIN
			FOR n IN 0 .. $events - 1 BY 5000 LOOP
				PERFORM outbox.enqueue('order', (i % 10000)::text, 'placed', '$JSON_PAYLOAD')
				FROM generate_series(n, least(n + 5000, $events) - 1) i;
				COMMIT;
			END LOOP;
		END \$\$;
	SQL
	wait_for 600 "SELECT $(status 'sum(published)') = $events" || die 'the stream does not fill'
}

# One session polls, and it sleeps in psql. A snapshot held in pg_sleep() would keep the row's old versions alive.
wait_until_counted() {
	local deadline=$((SECONDS + 300))
	rm -f "$WORK/counted"
	until grep -qsx t "$WORK/counted"; do
		((SECONDS < deadline)) || die 'the consumer does not finish'
		echo "SELECT sum(orders) >= $events FROM revenue;"
		sleep 0.25
	done | sql -o "$WORK/counted"
}

# consume_with subscription|node|go: a new durable consumer reads the whole stream.
consume_with() {
	local durable=$1$round
	sql -c 'TRUNCATE revenue, outbox.inbox' -c CHECKPOINT
	case $1 in
		subscription) sql -c "SELECT outbox.subscribe('OUTBOX', '$durable', 'handle', subject => 'outbox.order.>')" ;;
		node) node "$WORK/src/examples/node/consumer.js" "$durable" & ;;
		go) PGSSLMODE=disable "$WORK/go-consumer" "$durable" & ;;
	esac >/dev/null
	wait_until_counted
	if [ "$1" = subscription ]; then
		sql -c "SELECT outbox.unsubscribe('OUTBOX', '$durable')" >/dev/null
	else
		kill $!
		wait $!
	fi
	[ "$(sql -c 'SELECT orders FROM revenue')" = "$events" ] || die "$1: not every event has one effect"
	record "$1" "$(sql -c 'SELECT round(count(*) / extract(epoch FROM max(at) - min(at)))
		FROM outbox.inbox, pg_xact_commit_timestamp(xmin) at')"
}

run_consumers() {
	events=$(pick 10000 25000 100000)
	build_examples
	prepare_orders
	each_round in_turns 'consume_with node' 'consume_with subscription' 'consume_with go'
	record_ratios ratio_node node subscription
	record_ratios ratio_go go subscription
}

report_consumers() {
	cat <<-TEXT
		## consumers: the examples in Node and Go

		A backlog of $events JSON events of 256 bytes over 10,000 aggregates. The [examples](../examples/README.md#consumers) run unchanged.
		They send one statement for a batch, which updates a row once for each event. The subscription's handler does the same update.

	TEXT
	table_head '' 'messages/s'
	table_row subscription "$(spread subscription)"
	table_row "Node $(node --version)" "$(spread node)"
	table_row "Go $(/usr/bin/go env GOVERSION | sed 's/^go//')" "$(spread go)"
	target 'rate of the Node example / subscription' ratio_node at_least 0.2
	target 'rate of the Go example / subscription' ratio_go at_least 0.2
}
