package core

import (
	"encoding/json"
	"fmt"
	"strconv"
	"strings"
	"time"
	"unicode/utf16"
	"unicode/utf8"
)

// Message is a row of receive(). Only an attempt parses it, so that a failure counts against this message alone.
// A null is an empty string.
type Message struct {
	ID               string
	Type             string
	AggregateType    string
	AggregateID      string
	AggregateVersion string
	Subject          string
	Attempt          int
	Headers          string // a JSON object
	JSON             string // the body, if jsonb can hold it
	Hex              string // any other body
}

// MessageOf reads a row of [Receive].
func MessageOf(row []string) Message {
	attempt, _ := strconv.Atoi(row[6]) // The column is an integer.
	return Message{
		ID: row[0], Type: row[1], AggregateType: row[2], AggregateID: row[3], AggregateVersion: row[4],
		Subject: row[5], Attempt: attempt, Headers: row[7], JSON: row[8], Hex: row[9],
	}
}

// Outcome is what becomes of a message that goes back to its queue.
type Outcome string

// The outcomes of give_back_many().
const (
	Retry   Outcome = "retry"
	Park    Outcome = "park"
	Snooze  Outcome = "snooze"
	Release Outcome = "release"
)

// MaxWait is the longest wait that a queue accepts.
const MaxWait = 360 * 24 * time.Hour

// Verdict says how messages go back.
type Verdict struct {
	Outcome Outcome `json:"outcome"`
	Error   string  `json:"error,omitempty"`
	WaitMS  *int64  `json:"wait_ms,omitempty"` // It replaces the queue's own wait.
}

// Waiting returns the verdict with this wait, within the queue's limits.
func (v Verdict) Waiting(wait time.Duration) Verdict {
	v.WaitMS = new((min(max(wait, 0), MaxWait) + time.Millisecond - 1).Milliseconds())
	return v
}

// GiveBack is an element of the argument of give_back_many().
type GiveBack struct {
	EventID string `json:"event_id"`
	Attempt int    `json:"attempt"`
	Verdict
}

// asciiJSON escapes all beyond ASCII, so that the server can replace what its encoding lacks.
func asciiJSON(messages []GiveBack) string {
	encoded, _ := json.Marshal(messages) // Strings and integers cannot fail.
	var text strings.Builder
	for _, r := range string(encoded) {
		if r < utf8.RuneSelf {
			text.WriteRune(r)
			continue
		}
		for _, unit := range utf16.AppendRune(nil, r) {
			fmt.Fprintf(&text, `\u%04x`, unit)
		}
	}
	return text.String()
}

// FormatUUID returns the text that PostgreSQL has for these bytes.
func FormatUUID(id [16]byte) string {
	return fmt.Sprintf("%x-%x-%x-%x-%x", id[:4], id[4:6], id[6:8], id[8:10], id[10:])
}

// IsText reports whether PostgreSQL can store the string as it is.
func IsText(text string) bool {
	return utf8.ValidString(text) && !strings.Contains(text, "\x00")
}
