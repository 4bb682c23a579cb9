package producer

import (
	"context"
	"fmt"
	"reflect"
	"slices"
	"strings"

	"pgoutbox.invalid/outbox/v2"
	"pgoutbox.invalid/outbox/v2/internal/core"
	"pgoutbox.invalid/outbox/v2/internal/driver"
)

// Transaction is the caller's, as an adapter sees it.
type Transaction struct {
	// Handle is checked for nil, before the functions are called.
	Handle any
	// IsBehind reports whether the transaction's calls pass this seal.
	IsBehind func(*driver.Seal) bool
	// Query returns the only value of a statement.
	Query func(sql string, args []any) (string, error)
}

// Check refuses a nil context or transaction.
func Check(ctx context.Context, tx any) error {
	if v := reflect.ValueOf(tx); !v.IsValid() || v.Kind() == reflect.Pointer && v.IsNil() {
		return core.ErrNoTransaction
	}
	if ctx == nil {
		return fmt.Errorf("%w: the context is nil", core.ErrInvalid)
	}
	return nil
}

func (t Transaction) check(ctx context.Context) error {
	if err := Check(ctx, t.Handle); err != nil {
		return err
	}
	return driver.CheckInside(ctx, t.IsBehind)
}

// Enqueue returns the event's id.
func (t Transaction) Enqueue(ctx context.Context, e outbox.Outgoing) (string, error) {
	if err := t.check(ctx); err != nil {
		return "", err
	}
	arguments, err := argumentsOf(ctx, e)
	if err != nil {
		return "", err
	}
	function := "enqueue"
	if e.Data != nil {
		function = "enqueue_bytes"
	}
	return t.call(function, arguments, e.AcceptDuplicate)
}

// EnqueueMany returns the events' ids, in their order.
func (t Transaction) EnqueueMany(ctx context.Context, events []outbox.Outgoing) ([]string, error) {
	if err := t.check(ctx); err != nil || len(events) == 0 {
		return nil, err
	}
	acceptsDuplicates := slices.ContainsFunc(events, func(e outbox.Outgoing) bool { return e.AcceptDuplicate })
	rows := make([][]argument, len(events))
	for i, e := range events {
		var err error
		switch {
		case e.Data != nil:
			err = fmt.Errorf("%w: only Enqueue accepts Data", core.ErrInvalid)
		case e.ID != "" && e.AcceptDuplicate != acceptsDuplicates:
			err = fmt.Errorf("%w: all events with an ID must agree on AcceptDuplicate", core.ErrInvalid)
		default:
			rows[i], err = argumentsOf(ctx, e)
		}
		if err != nil {
			return nil, fmt.Errorf("event %d: %w", i, err)
		}
	}
	arrays := make([]argument, len(rows[0]))
	for column := range arrays {
		arrays[column] = arrayOf(rows, column)
	}
	ids, err := t.call("enqueue_many", arrays, acceptsDuplicates)
	if err != nil {
		return nil, err
	}
	return strings.Split(strings.Trim(ids, "{}"), ","), nil
}

var elementEscaper = strings.NewReplacer(`\`, `\\`, `"`, `\"`)

// arrayOf has an empty value if no event has this argument.
func arrayOf(rows [][]argument, column int) argument {
	array := argument{name: rows[0][column].name, sqlType: rows[0][column].sqlType + "[]"}
	elements := make([]string, len(rows))
	isUsed := false
	for i, row := range rows {
		switch value := row[column].value; {
		case value != "":
			elements[i], isUsed = `"`+elementEscaper.Replace(value)+`"`, true
		case array.name == "priority":
			elements[i] = "0"
		default:
			elements[i] = "NULL"
		}
	}
	if isUsed {
		array.value = "{" + strings.Join(elements, ",") + "}"
	}
	return array
}

func (t Transaction) call(function string, arguments []argument, acceptsDuplicates bool) (string, error) {
	var named []string
	var values []any
	for _, a := range arguments {
		if a.value != "" {
			values = append(values, a.value)
			named = append(named, fmt.Sprintf("%s => $%d::text::%s", a.name, len(values), a.sqlType))
		}
	}
	if acceptsDuplicates {
		named = append(named, "on_conflict => 'return'")
	}
	result, err := t.Query("SELECT outbox."+function+"("+strings.Join(named, ", ")+")::text", values)
	if err != nil {
		return "", fmt.Errorf("outbox: cannot enqueue: %w", err)
	}
	return result, nil
}
