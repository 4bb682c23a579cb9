// Command with_go binds a payload and a duration in the right and the wrong way, and prints what the server makes of
// them.
package main

import (
	"database/sql"
	"fmt"
	"log"
	"time"

	_ "github.com/jackc/pgx/v4/stdlib"
	_ "github.com/lib/pq"
)

func open(driver, options string) *sql.DB {
	db, err := sql.Open(driver, options)
	if err != nil {
		log.Fatal(err)
	}
	return db
}

func main() {
	pgx := open("pgx", "prefer_simple_protocol=true")
	payload := []byte(`{"n": 1}`)
	for _, value := range []any{payload, string(payload)} {
		_, err := pgx.Exec(`SELECT outbox.enqueue('driver', $1, 'kept', $2)`, "go", value)
		fmt.Printf("%T is accepted: %t\n", value, err == nil)
	}

	pq := open("postgres", "binary_parameters=yes")
	short, long := 20*time.Millisecond, 90*time.Minute+500*time.Millisecond
	for _, value := range []any{short, short.String(), long.String()} {
		var interval string
		if err := pq.QueryRow(`SELECT justify_hours($1)`, value).Scan(&interval); err != nil {
			log.Fatal(err)
		}
		fmt.Printf("%T %v: %s\n", value, value, interval)
	}
}
