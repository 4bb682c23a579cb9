package driver

import (
	"regexp"
	"slices"
	"strings"
)

// These match the output of skeleton().
var (
	readingVerb   = regexp.MustCompile(`^[( ]*(select|with|values|table|show)\b`)
	writesOrLocks = regexp.MustCompile(`\b(into|update|delete|for (key )?share)\b`)
	beforeBracket = regexp.MustCompile(`([\w$.?[:^ascii:]]+) ?\(`)
)

// harmless has the keywords and the common functions of PostgreSQL that a read may have before a parenthesis.
var harmless = strings.Fields(`
	all and any array as between by case cast distinct else except exists filter from having in intersect join lateral
	like limit materialized not offset on or over row select some then union using values when where
	array_agg avg coalesce count current_setting date_trunc extract greatest json_agg jsonb_agg least length lower max
	min now nullif numeric row_number string_agg sum unnest upper varchar`)

// OnlyReads reports whether a rollback takes nothing from a text. A SELECT can write through a function, as
// outbox.enqueue() does, so any function that is not known counts as a write.
func OnlyReads(text string) bool {
	for statement := range strings.SplitSeq(skeleton(text), ";") {
		if strings.TrimSpace(statement) == "" {
			continue
		}
		if !readingVerb.MatchString(statement) || writesOrLocks.MatchString(statement) {
			return false
		}
		for _, match := range beforeBracket.FindAllStringSubmatch(statement, -1) {
			if !slices.Contains(harmless, match[1]) {
				return false
			}
		}
	}
	return true
}
