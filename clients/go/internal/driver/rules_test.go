package driver

import (
	"errors"
	"strings"
	"testing"

	"pgoutbox.invalid/outbox/v2/internal/core"
)

var refusedTexts = []string{
	"COMMIT", "commit and chain", " /* a /* b */ */ End\n work;", "abort", "ROLLBACK", "rollback work",
	"PREPARE TRANSACTION 'x'", "SELECT 1;COMMIT", "SELECT 1 -- x\n; COMMIT", `SELECT '\'; COMMIT`,
	`SELECT E'\''; COMMIT`, "SELECT $1, $2; COMMIT; SELECT $1", "SELECT a$b$; COMMIT; SELECT $b$", "SELECT $a$ $$ $a$; END",
	`SELECT date'\'; COMMIT`, "CREATE FUNCTION f() RETURNS int BEGIN ATOMIC SELECT 1; END; COMMIT",
	"SET ROLE a", "set session x = 1", `SET"x"=1`, "SELECT set_config('a', 'b', false)",
	"SELECT set_config($1, $2, $3)", "SELECT set_config('a', f('b', true), false)",
	"SELECT pg_catalog.pg_try_advisory_lock (1)", "CREATE TEMP TABLE t ()", "CREATE OR REPLACE TEMPORARY VIEW v AS SELECT",
	"DECLARE c CURSOR WITH HOLD FOR SELECT 1", "LISTEN x", "RESET ROLE", "reset all", `RESET"x"`,
	"CREATE TABLE pg_temp.t ()", `CREATE TABLE IF NOT EXISTS "pg_temp"."t" ()`,
	"CREATE OR REPLACE VIEW pg_temp.v AS SELECT", "SELECT 1 INTO TEMP t",
	`WITH a AS (SELECT 1) SELECT * INTO LOCAL TEMPORARY TABLE "t" FROM a`, "SELECT 1 INTO pg_temp.t",
}

var acceptedTexts = []string{
	"", ";", "ROLLBACK TO s", "rollback work to savepoint s", `ROLLBACK TO"s"`, "RELEASE s", "SELECT 'a; COMMIT'",
	`SELECT 1 AS "; END"`, "SELECT 'it''s; COMMIT'", `SELECT E'\'; COMMIT'`, "SELECT 1 -- ; COMMIT", "SELECT /* ; END */ 1",
	"DO $x$ BEGIN PERFORM 1; END $x$", "UPDATE t\nSET a = CASE WHEN b THEN 1\nEND", "SELECT commit FROM t",
	"CREATE FUNCTION f() RETURNS int BEGIN ATOMIC SELECT 1; END", "SET LOCAL ROLE a", "SET CONSTRAINTS ALL DEFERRED",
	"SELECT set_config('a', f($1, 2), TRUE )", "SELECT pg_advisory_xact_lock(1)", "CREATE TEMP TABLE t () ON COMMIT DROP",
	"DECLARE c CURSOR FOR SELECT 1", "SELECT 'unfinished", "SELECT $", "e", "ALTER TABLE t RESET (fillfactor)",
	"CREATE TABLE pg_temp.t () ON COMMIT DROP", "CREATE INDEX ON pg_temp.t (a)", "CREATE TABLE t AS TABLE pg_temp.t",
	"INSERT INTO pg_temp.t VALUES (1)", "INSERT INTO temp VALUES (1)", "MERGE INTO temp t USING u ON true",
	"SELECT 1 INTO temperatures", "WITH a AS (SELECT 1) INSERT INTO temp TABLE a",
}

func TestTextsThatEndOrOutlastTheTransactionAreRefused(t *testing.T) {
	for _, text := range refusedTexts {
		if err := checkText(text); !errors.Is(err, core.ErrRefused) {
			t.Errorf("%q: got %v", text, err)
		}
	}
}

func TestTheRefusalOfResetRoleNamesItsRemedy(t *testing.T) {
	const remedy = "SET LOCAL ROLE NONE"
	if err := checkText("RESET ROLE"); err == nil || !strings.Contains(err.Error(), remedy) {
		t.Errorf("got %v", err)
	}
	if err := checkText(remedy); err != nil {
		t.Error(err)
	}
}

func TestOtherTextsPass(t *testing.T) {
	for _, text := range acceptedTexts {
		if err := checkText(text); err != nil {
			t.Errorf("%q: got %v", text, err)
		}
	}
}

func FuzzACommitBeforeAnyTextIsRefused(f *testing.F) {
	for _, text := range append(refusedTexts, acceptedTexts...) {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		if checkText("COMMIT;"+text) == nil {
			t.Errorf("%q hides a COMMIT", text)
		}
		// These must not panic.
		_ = checkText(text)
		new(Savepoints).Note(t.Context(), "SAVEPOINT a;"+text)
	})
}
