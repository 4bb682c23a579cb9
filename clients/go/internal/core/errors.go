// Package core has the values and texts that all other packages share.
package core

import (
	"errors"
	"strings"
)

// The root package exports and documents these errors.
var (
	ErrInvalid       = errors.New("outbox: invalid argument")
	ErrPayload       = errors.New("outbox: unusable payload")
	ErrNoTransaction = errors.New("outbox: an event needs a transaction")
	ErrOutside       = errors.New("outbox: the event bypasses the handler's transaction")
	ErrNoHandler     = errors.New("outbox: no handler")
	ErrRefused       = errors.New("outbox: refused")
	ErrTimeout       = errors.New("outbox: the handler has timed out")
	ErrCommitUnknown = errors.New("outbox: the outcome of the commit is unknown")
	ErrRival         = errors.New("outbox: the queue already has a worker")
)

// The SQLSTATEs that the library acts on.
const (
	AlreadyTaken          = "OBQ01"
	DeadlockDetected      = "40P01"
	InFailedTransaction   = "25P02"
	InsufficientPrivilege = "42501"
	InvalidSchemaName     = "3F000"
	ReadOnlyTransaction   = "25006"
	SerializationFailure  = "40001"
	UndefinedFunction     = "42883"
	UndefinedObject       = "42704"
)

// SQLState returns the code of the server's error in err, or "". Both pgx and lib/pq have this method.
func SQLState(err error) string {
	var server interface{ SQLState() string }
	if errors.As(err, &server) {
		return server.SQLState()
	}
	return ""
}

// IsAnswer reports whether the server has refused a statement. After any other error, the connection is lost,
// and the statement may have run.
func IsAnswer(err error) bool {
	code := SQLState(err)
	return code != "" && !strings.HasPrefix(code, "08") && !strings.HasPrefix(code, "57P")
}
