// Command handler makes an invoice for each placed order, with database/sql.
//
// It keeps the first three promises of docs/libraries.md, with these exceptions:
//   - It handles one message at a time, and has no way to cancel a handler. The process ends instead if a message, or a
//     wait for a lock or for a silent connection, exceeds the deadline. An error of receive() or give_back() also ends
//     it, and so does a panic in another goroutine. Let a supervisor restart it.
//   - It cannot seal a second connection. Nor can it seal a write after the SQL text COMMIT or ROLLBACK, unless
//     sealedTx's Exec or ExecContext has sent that text and has returned.
//
// A statement may take 25 seconds, and so may a pause between two statements, such as a call to another service. A
// longer pause fails the attempt with "driver: bad connection". The deadline of a whole message is 30 seconds.
//
// SIGTERM ends the process at once. Unfinished work is rolled back, and its message returns.
package main

import (
	"context"
	"database/sql"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"runtime/debug"
	"strings"
	"time"

	_ "github.com/lib/pq"
)

// The deadline and the two timeouts must be above the time of your slowest message.
const deadline = 30 * time.Second

// The timeouts end the transaction on the server, even if this process cannot.
// Until the CLOSE, a COMMIT of this transaction has to run the cursor's query, which fails.
const seal = `
	SET LOCAL statement_timeout = '25s';
	SET LOCAL idle_in_transaction_session_timeout = '25s';
	DECLARE outbox_seal CURSOR WITH HOLD FOR SELECT current_setting('a handler of outbox must not commit')`

type message struct {
	eventID            string
	attempt            int
	aggregateID, trace sql.NullString
	payload            []byte
}

func handle(tx sealedTx, m message) error {
	var order struct{ Total json.Number }
	if err := json.Unmarshal(m.payload, &order); err != nil {
		return err
	}
	_, err := tx.Exec(`INSERT INTO invoices (order_id, total) VALUES ($1, $2)`, m.aggregateID, order.Total)
	if err != nil {
		return err
	}
	// If a restore repeats the event, consumers recognize its derived id.
	// Give each further event another id, or it is dropped.
	_, err = tx.Exec(`SELECT outbox.enqueue('invoice', $1, 'issued', jsonb_build_object('total', $2::numeric),
		event_id => md5('invoicing issued ' || $3)::uuid, on_conflict => 'return')`,
		m.aggregateID, order.Total, m.eventID)
	return err
}

// sealedTx refuses all statements after the SQL text COMMIT or ROLLBACK. A plain sql.Tx would commit each of them.
type sealedTx struct{ *sql.Tx }

func (tx sealedTx) Exec(query string, args ...any) (sql.Result, error) {
	return tx.ExecContext(context.Background(), query, args...)
}

func (tx sealedTx) ExecContext(ctx context.Context, query string, args ...any) (sql.Result, error) {
	result, err := tx.Tx.ExecContext(ctx, query, args...)
	// A statement with arguments cannot end the transaction, so it needs no check.
	if len(args) == 0 && tx.hasEnded() {
		_ = tx.Rollback()
	}
	return result, err
}

// hasEnded uses Exec, because another goroutine's statement could come between a query and the reading of its rows.
func (tx sealedTx) hasEnded() bool {
	result, err := tx.Tx.Exec(`SELECT FROM pg_cursors WHERE name = 'outbox_seal'`)
	if err != nil {
		return false // After an SQL error, the handler may still roll back to a savepoint.
	}
	cursors, _ := result.RowsAffected()
	return cursors == 0
}

func attempt(db *sql.DB, m message) (err error) {
	defer func() {
		if value := recover(); value != nil {
			log.Printf("event %s has panicked:\n%s", m.eventID, debug.Stack())
			err = fmt.Errorf("panic: %v", value)
		}
	}()
	tx, err := db.Begin()
	if err != nil {
		return err
	}
	// After the commit, the rollback does nothing.
	defer func() { _ = tx.Rollback() }()

	if _, err = tx.Exec(seal); err != nil {
		return err
	}
	_, err = tx.Exec(`SELECT outbox.take('invoicing', $1), set_config('outbox.traceparent', $2, true)`,
		m.eventID, m.trace)
	if err != nil {
		return err
	}
	if err = handle(sealedTx{tx}, m); err != nil {
		return err
	}
	// This fails if handle has ignored an SQL error, or has ended the transaction.
	if _, err = tx.Exec(`CLOSE outbox_seal`); err != nil {
		return err
	}
	return tx.Commit()
}

func exitAtDeadline(what string) *time.Timer {
	return time.AfterFunc(deadline, func() { log.Fatalf("%s has exceeded the deadline", what) })
}

// Outside of a transaction, receive() commits alone. The payload stays unparsed, so that a bad one fails its attempt.
func receive(db *sql.DB) (m message, err error) {
	defer exitAtDeadline("receive()").Stop()
	err = db.QueryRow(`SELECT event_id, attempt, aggregate_id, payload, headers ->> 'traceparent'
		FROM outbox.receive('invoicing')`).Scan(&m.eventID, &m.attempt, &m.aggregateID, &m.payload, &m.trace)
	return m, err
}

func handleNext(db *sql.DB) error {
	m, err := receive(db)
	if err != nil {
		return err
	}
	defer exitAtDeadline("event " + m.eventID).Stop()
	if failure := attempt(db, m); failure != nil {
		// PostgreSQL refuses a text with a NUL or with half a character.
		text := strings.ToValidUTF8(strings.ReplaceAll(fmt.Sprint(failure), "\x00", " "), "?")
		log.Printf("event %s has failed: %s", m.eventID, text)
		_, err = db.Exec(`SELECT outbox.give_back('invoicing', $1, $2, $3)`, m.eventID, m.attempt, text)
	}
	return err
}

func main() {
	// Without this option, lib/pq sends a statement and its values apart, and PgBouncer can give them to two sessions.
	// PGHOST, PGDATABASE and so on give the rest.
	db, err := sql.Open("postgres", "binary_parameters=yes")
	if err != nil {
		log.Fatal(err)
	}
	for {
		if err := handleNext(db); errors.Is(err, sql.ErrNoRows) {
			time.Sleep(100 * time.Millisecond)
		} else if err != nil {
			log.Fatal(err)
		}
	}
}
