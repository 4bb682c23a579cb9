package driver

import (
	"cmp"
	"iter"
	"strings"
)

// skeleton returns SQL in lower case, with "?" for each string or quoted name, and one space for any run of
// comments and white space.
func skeleton(sql string) string {
	out := make([]byte, 0, len(sql))
	for sql != "" {
		length := spaceLength(sql)
		if length > 0 {
			if len(out) > 0 && out[len(out)-1] != ' ' {
				out = append(out, ' ')
			}
		} else if length = quotedLength(sql); length > 0 {
			out = append(out, '?')
		} else {
			length = max(wordLength(sql), 1)
			out = append(out, sql[:length]...)
		}
		sql = sql[length:]
	}
	return strings.ToLower(string(out))
}

// outlines yields the first and the last word of each statement: in lower case, or as it is between its quotes.
func outlines(sql string) iter.Seq2[string, string] {
	return func(yield func(first, last string) bool) {
		var first, last string
		for sql != "" {
			token := sql[:max(spaceLength(sql), quotedLength(sql), wordLength(sql), 1)]
			sql = sql[len(token):]
			switch {
			case token == ";":
				if !yield(first, last) {
					return
				}
				first, last = "", ""
			case token[0] == '"':
				last = strings.TrimSuffix(token[1:], `"`)
			case isLetter(token[0]):
				last = strings.ToLower(token)
				first = cmp.Or(first, last)
			}
		}
		yield(first, last)
	}
}

func isLetter(c byte) bool {
	return 'a' <= c && c <= 'z' || 'A' <= c && c <= 'Z' || c == '_' || c >= 0x80
}

// wordLength returns the length of the keyword or name with which sql begins, or 0.
func wordLength(sql string) int {
	for i := range len(sql) {
		if c := sql[i]; !isLetter(c) && (i == 0 || c != '$' && (c < '0' || c > '9')) {
			return i
		}
	}
	return len(sql)
}

// spaceLength returns the length of the comment or the white character with which sql begins, or 0.
func spaceLength(sql string) int {
	switch {
	case sql[0] <= ' ':
		return 1
	case strings.HasPrefix(sql, "--"):
		if end := strings.IndexAny(sql, "\r\n"); end >= 0 {
			return end
		}
		return len(sql)
	case strings.HasPrefix(sql, "/*"):
		return commentLength(sql)
	}
	return 0
}

func commentLength(sql string) int {
	depth := 0
	for i := 0; i+1 < len(sql); i++ {
		switch sql[i : i+2] {
		case "/*":
			depth++
			i++
		case "*/":
			depth--
			i++
		}
		if depth == 0 {
			return i + 1
		}
	}
	return len(sql)
}

// quotedLength returns the length of the string or the quoted name with which sql begins, or 0.
func quotedLength(sql string) int {
	switch sql[0] {
	case '\'', '"':
		return delimitedLength(sql, false)
	case 'e', 'E':
		if strings.HasPrefix(sql[1:], "'") {
			return 1 + delimitedLength(sql[1:], true)
		}
	case '$':
		return dollarQuotedLength(sql)
	}
	return 0
}

func delimitedLength(sql string, hasEscapes bool) int {
	quote := sql[0]
	for i := 1; i < len(sql); i++ {
		switch {
		case sql[i] == '\\' && hasEscapes, sql[i] == quote && i+1 < len(sql) && sql[i+1] == quote:
			i++
		case sql[i] == quote:
			return i + 1
		}
	}
	return len(sql)
}

func dollarQuotedLength(sql string) int {
	name, rest, isClosed := strings.Cut(sql[1:], "$")
	if !isClosed || wordLength(name) != len(name) {
		return 0
	}
	tag := sql[:len(name)+2]
	if end := strings.Index(rest, tag); end >= 0 {
		return end + 2*len(tag)
	}
	return len(sql)
}
