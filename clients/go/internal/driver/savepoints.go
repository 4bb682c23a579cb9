package driver

import "strings"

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
