# shellcheck shell=bash disable=SC2154
# The verdict of the demo. It compares the registrations of the current database with the invoices of "billing",
# and ends the program with status 1 if they differ.

compare() {
	sql -c "CREATE TABLE billed (id bigint, registration_id uuid, amount numeric, trace_id uuid);
		CREATE VIEW owed AS
			SELECT id, price FROM registrations WHERE status IN ('Paid', 'Refunded')
			UNION ALL SELECT id, -price FROM registrations WHERE status = 'Refunded'"
	sql -d billing -c 'COPY invoices (id, registration_id, amount, trace_id) TO STDOUT' |
		sql -c 'COPY billed FROM STDIN'
	expect "each payment and each refund has its invoice" \
		'SELECT count(*) FROM (TABLE owed EXCEPT ALL SELECT registration_id, amount FROM billed) missing'
	expect "there is no other invoice, and none twice" \
		'SELECT count(*) FROM (SELECT registration_id, amount FROM billed EXCEPT ALL TABLE owed) surplus'
	expect "each refund comes after its payment" \
		'SELECT count(*) FROM billed a JOIN billed b USING (registration_id) WHERE a.id < b.id AND a.amount < b.amount'
	expect "each invoice was written in the trace of its request" \
		'SELECT count(*) FROM billed WHERE trace_id IS DISTINCT FROM registration_id'
	if [ "$wrong" = 0 ]; then
		title "${GREEN}OK${PLAIN}: the invoices match the registrations."
	else
		title "${RED}FAILED${PLAIN}: $wrong of the checks above."
		exit 1
	fi
}
