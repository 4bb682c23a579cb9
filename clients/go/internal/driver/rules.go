package driver

import (
	"fmt"
	"regexp"
	"strings"

	"pgoutbox.invalid/outbox/v2/internal/core"
)

// These match the output of skeleton().
var (
	toSavepoint  = regexp.MustCompile(`^rollback (work |transaction )?to\b`)
	localSetting = regexp.MustCompile(`^set (local|transaction|constraints) `)
	temporary    = regexp.MustCompile(`^create ((or|replace|global|local) )*temp(orary)? `)
	inTempSchema = regexp.MustCompile(
		`^create (or replace )?((unlogged|recursive|materialized|foreign) )?\w+ (if not exists )?pg_temp ?\.`)
	intoTemporary = regexp.MustCompile(
		`\b(insert |merge )?into (((global|local) )?temp(orary)?[ ?]|(unlogged )?(table )?pg_temp ?\.)`)
	advisoryLock   = regexp.MustCompile(`\bpg_(try_)?advisory_lock(_shared)? ?\(`)
	setConfig      = regexp.MustCompile(`\bset_config ?\(`)
	endsWithIsTrue = regexp.MustCompile(`, ?true ?$`)
)

// checkText refuses SQL that would end the transaction, or whose effect would stay in the session.
// The library cannot undo the latter: the pool is the application's, and a reset would also drop what that has set.
func checkText(text string) error {
	isInFunction := false
	text = strings.ReplaceAll(text, `"pg_temp"`, " pg_temp ") // The skeleton would hide a quoted name.
	for statement := range strings.SplitSeq(skeleton(text), ";") {
		statement = strings.TrimSpace(statement)
		if isInFunction {
			isInFunction = statement != "end"
			continue
		}
		verb := statement[:wordLength(statement)]
		if endsTransaction(verb, statement) {
			return fmt.Errorf("%w: %s would end the handler's transaction: return nil to commit, or an error to "+
				"roll back", core.ErrRefused, strings.ToUpper(verb))
		}
		if what, remedy := leftover(verb, statement); what != "" {
			return fmt.Errorf("%w: %s would outlast the handler's transaction: %s", core.ErrRefused, what, remedy)
		}
		isInFunction = verb == "create" && strings.Contains(statement, " begin atomic ") &&
			!strings.HasSuffix(statement, " begin atomic end")
	}
	return nil
}

func endsTransaction(verb, statement string) bool {
	switch verb {
	case "commit", "end", "abort":
		return true
	case "rollback":
		return !toSavepoint.MatchString(statement)
	}
	return strings.HasPrefix(statement, "prepare transaction")
}

func leftover(verb, statement string) (what, remedy string) {
	switch {
	case verb == "set" && !localSetting.MatchString(statement):
		return "a plain SET", "use SET LOCAL"
	case verb == "reset":
		return "RESET", "use SET LOCAL ROLE NONE for the role, or SET LOCAL with the value that you need"
	case verb == "listen":
		return "LISTEN", "listen on a connection of your own"
	case verb == "declare" && strings.Contains(statement, " with hold for"):
		return "a cursor WITH HOLD", "leave out WITH HOLD"
	case makesTemporary(verb, statement) && !strings.Contains(statement, "on commit drop"):
		return "a temporary object", "use a temporary table with ON COMMIT DROP"
	case strings.Contains(statement, "advisory_lock") && advisoryLock.MatchString(statement):
		return "a session's advisory lock", "use pg_advisory_xact_lock() or pg_try_advisory_xact_lock()"
	case strings.Contains(statement, "set_config") && hasLastingSetConfig(statement):
		return "set_config()", "write true as its last argument, in the text of the SQL"
	}
	return "", ""
}

func makesTemporary(verb, statement string) bool {
	if verb == "create" {
		return temporary.MatchString(statement) || inTempSchema.MatchString(statement)
	}
	if verb == "insert" || !strings.Contains(statement, "into ") {
		return false
	}
	// The INTO of a SELECT follows no verb.
	into := intoTemporary.FindStringSubmatch(statement)
	return into != nil && into[1] == ""
}

// hasLastingSetConfig counts a parameter or an expression as false.
func hasLastingSetConfig(statement string) bool {
	for _, call := range setConfig.FindAllStringIndex(statement, -1) {
		if !endsWithIsTrue.MatchString(arguments(statement[call[1]:])) {
			return true
		}
	}
	return false
}

// arguments returns those of the call whose opening parenthesis precedes the text.
func arguments(text string) string {
	depth := 1
	for i, c := range text {
		switch c {
		case '(':
			depth++
		case ')':
			depth--
		}
		if depth == 0 {
			return text[:i]
		}
	}
	return text
}
