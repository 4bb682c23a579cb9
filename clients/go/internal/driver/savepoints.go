package driver

import (
	"fmt"
	"runtime"
	"strings"

	"pgoutbox.invalid/outbox/v2/internal/core"
)

// ErrSharedSavepoint refuses a rollback that erases what another goroutine takes for written.
var ErrSharedSavepoint = fmt.Errorf("%w: the rollback of a savepoint covers a statement of another goroutine, which "+
	"may have written: use the transaction in one goroutine while a savepoint is open", core.ErrRefused)

// SavepointCommand is a statement whose verb is "savepoint", "release" or "rollback".
type SavepointCommand struct {
	Verb string
	Name string // All quoted names are "?".
}

// SavepointCommands returns those of a text that the seal has let through.
func SavepointCommands(text string) (commands []SavepointCommand) {
	for statement := range strings.SplitSeq(skeleton(text), ";") {
		statement = strings.TrimSpace(statement)
		if verb := statement[:wordLength(statement)]; verb == "savepoint" || verb == "release" || verb == "rollback" {
			words := strings.Fields(strings.ReplaceAll(statement, "?", " ?"))
			commands = append(commands, SavepointCommand{verb, words[len(words)-1]})
		}
	}
	return commands
}

// GoroutineID is all that tells the users of a transaction apart. A stack begins with "goroutine 7 [running]:".
func GoroutineID() string {
	head := make([]byte, 32)
	id, _, _ := strings.Cut(string(head[:runtime.Stack(head, false)]), " [")
	return id
}
