// Runs the work of the example handler with the mistake that the message's aggregate id names.
package main

import (
	"database/sql"
	"errors"
	"fmt"
	"os"
	"strings"
	"sync"
	"time"
)

type transaction interface {
	Exec(query string, args ...any) (sql.Result, error)
	Commit() error
	Rollback() error
}

var lateWrites []func()

func careless(tx transaction, m message, handle func(message) error) error {
	name := m.aggregateID.String
	if strings.Trim(name, "0123456789") == "" {
		return handle(m)
	}
	m.aggregateID.String = "0"
	planned := errors.New("a planned failure")

	switch name {
	case "swallows":
		_, _ = tx.Exec(`SELECT 1 / 0`)
		return nil
	case "commits":
		_, _ = handle(m), tx.Commit()
		return planned
	case "commits_by_sql":
		_ = handle(m)
		_, _ = tx.Exec(`COMMIT`)
	case "repeats_commit":
		_, _ = handle(m), tx.Commit()
		_, _ = handle(m), tx.Commit()
		return nil
	case "rolls_back":
		_ = tx.Rollback()
	case "rolls_back_by_sql":
		_, _ = tx.Exec(`ROLLBACK`)
	case "panics":
		panic("a planned panic")
	case "fails_with_nul":
		return errors.New("before\x00after")
	case "fails_with_half_a_character":
		return errors.New("before\xC3after")
	case "hangs":
		if m.attempt == 1 {
			fmt.Println("hanging")
			time.Sleep(time.Hour)
		}
	case "hangs_in_sql":
		if m.attempt == 1 {
			_, _ = tx.Exec(`SELECT pg_sleep(3600)`)
		}
	case "leaves_thread":
		lateWrites = append(lateWrites, func() { _ = handle(m) })
		return planned
	case "wakes_threads":
		for _, write := range lateWrites {
			write()
		}
	case "waits_for_goroutines":
		execInGoroutines(tx)
	}
	return handle(m)
}

func execInGoroutines(tx transaction) {
	var group sync.WaitGroup
	for i := 0; i < 8; i++ {
		group.Add(1)
		go func() {
			defer group.Done()
			for j := 0; j < 5; j++ {
				_, _ = tx.Exec(`SELECT 1`)
			}
		}()
	}
	group.Wait()
}

func deadlineOfTest() time.Duration {
	duration, err := time.ParseDuration(os.Getenv("DEADLINE") + "s")
	if err != nil {
		panic(err)
	}
	return duration
}

func withTimeoutOfTest(statements string) string {
	return strings.ReplaceAll(statements, "25", os.Getenv("TIMEOUT"))
}
