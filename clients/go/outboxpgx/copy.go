package outboxpgx

import (
	sqldriver "database/sql/driver"
	"fmt"
	"runtime/debug"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgtype"

	"pgoutbox.invalid/outbox/v2/internal/driver"
)

// safeSource fails the attempt after a panic. pgx reads a source in a goroutine of its own, where the panic would
// end the process.
type safeSource struct {
	source pgx.CopyFromSource
	seal   *driver.Seal
	types  *pgtype.Map
	err    error
}

func (s *safeSource) Next() bool {
	defer s.catch()
	return s.source.Next()
}

func (s *safeSource) Values() (values []any, err error) {
	defer s.report(&err)
	defer s.catch()
	values, err = s.source.Values()
	for _, value := range values {
		// pgx calls Value where nothing can catch its panic, so a trial comes first. pgx reports any error itself.
		if _, ok := value.(sqldriver.Valuer); ok {
			_, _ = s.types.Encode(0, pgx.TextFormatCode, value, nil)
		}
	}
	return values, err
}

func (s *safeSource) Err() (err error) {
	defer s.report(&err)
	defer s.catch()
	return s.source.Err()
}

func (s *safeSource) catch() {
	if value := recover(); value != nil {
		s.err = s.seal.Refuse(fmt.Errorf("outbox: the source of CopyFrom has panicked: %v\n%s", value, debug.Stack()))
	}
}

func (s *safeSource) report(err *error) {
	if s.err != nil {
		*err = s.err
	}
}
