package core

import (
	"fmt"
	"strconv"
	"strings"
	"time"
)

// A worker's statements have literals in place of parameters. Such texts mean the same in every driver and behind
// a pooler, and several of them can share a round trip.
const (
	Begin    = "BEGIN"
	Unseal   = "CLOSE outbox_seal"
	Commit   = "COMMIT"
	Rollback = "ROLLBACK"

	MayListen     = "SELECT outbox.may_listen()::text"
	RoleAsLiteral = "SELECT quote_literal(current_user)"

	// EndReadOnlySession also ends the server's session behind a pooler, which a closed connection does not.
	EndReadOnlySession = "SELECT pg_terminate_backend(pg_backend_pid()) FROM set_config('role', 'none', true) " +
		"WHERE current_setting('transaction_read_only') = 'on'"

	beginOwn = "BEGIN ISOLATION LEVEL READ COMMITTED"
)

// Receive returns a transaction whose rows [MessageOf] reads.
func Receive(queue string, count int, lease time.Duration, asBatch bool) []string {
	function := "receive"
	if asBatch {
		function = "receive_many"
	}
	query := fmt.Sprintf("SELECT event_id::text, event_type, aggregate_type, aggregate_id, aggregate_version, "+
		"subject, attempt, headers::text, payload::text, CASE WHEN payload IS NULL THEN encode(data, 'hex') END "+
		"FROM outbox.%s(%s, %d, '%d ms')", function, literal(queue), count, lease.Milliseconds())
	return []string{beginOwn, "SET LOCAL lock_timeout = '1s'", query, Commit}
}

// BeginAttempt takes the messages, and seals the transaction. The key names it to other sessions.
func BeginAttempt(queue string, messages []Message, key int64, traceparent string) string {
	ids := make([]string, len(messages))
	for i := range messages {
		ids[i] = messages[i].ID
	}
	trace := "NULL"
	if traceparent != "" {
		trace = literal(traceparent)
	}
	return fmt.Sprintf("SELECT outbox.begin_attempt(%s, %s, %d, %s, true)", literal(queue), array(ids), key, trace)
}

// GiveBackMany returns a transaction that gives the messages back.
func GiveBackMany(queue string, messages []GiveBack) []string {
	call := fmt.Sprintf("SELECT outbox.give_back_many(%s, %s)", literal(queue), literal(asciiJSON(messages)))
	return []string{beginOwn, call, Commit}
}

// RunningAttempts has a row with the key and the idle milliseconds for each of these transactions that lasts.
func RunningAttempts(keys []int64) string {
	return fmt.Sprintf("SELECT attempt_key, idle_ms FROM outbox.running_attempts(%s)", keyArray(keys))
}

// TerminateAttempts ends the sessions of those of these transactions that last.
func TerminateAttempts(keys []int64) string {
	return fmt.Sprintf("SELECT outbox.terminate_attempts(%s)", keyArray(keys))
}

// Listen has the queue's channel, or null. A read-only session may be on a server that gets no more messages.
func Listen(queue string, pid uint32) string {
	return fmt.Sprintf("SELECT CASE WHEN current_setting('transaction_read_only') = 'off' "+
		"THEN outbox.listen(%s, %d) END", literal(queue), pid)
}

var literalEscaper = strings.NewReplacer(`\`, `\\`, `'`, `''`)

// literal means the same with either value of standard_conforming_strings.
func literal(text string) string {
	return "E'" + literalEscaper.Replace(text) + "'"
}

func array(elements []string) string {
	return literal("{" + strings.Join(elements, ",") + "}")
}

func keyArray(keys []int64) string {
	elements := make([]string, len(keys))
	for i, key := range keys {
		elements[i] = strconv.FormatInt(key, 10)
	}
	return array(elements)
}
