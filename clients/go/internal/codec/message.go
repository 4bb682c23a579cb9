package codec

import (
	"bytes"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"mime"
	"strings"

	"pgoutbox.invalid/outbox/v2/internal/core"
)

// Headers returns a new map with the message's headers.
func Headers(m core.Message) (map[string]string, error) {
	headers := map[string]string{}
	if m.Headers == "" || m.Headers == "null" {
		return headers, nil
	}
	return headers, json.Unmarshal([]byte(m.Headers), &headers)
}

// Open returns new copies of a message's headers and body. A structured CloudEvent looks like a binary one.
func Open(m core.Message) (headers map[string]string, body []byte, err error) {
	headers, err = Headers(m)
	if body = []byte(m.JSON); err == nil && m.JSON == "" {
		body, err = hex.DecodeString(m.Hex)
	}
	if envelope := envelopeOf(m.Type, headers, body); err == nil && envelope != nil {
		addAttributes(headers, envelope)
		body, err = dataOf(envelope)
	}
	if err != nil {
		return nil, nil, fmt.Errorf("%w: %w", core.ErrPayload, err)
	}
	return headers, body, nil
}

type envelope map[string]json.RawMessage

// text returns a member that is a string without its quotes, and any other as its JSON.
func (e envelope) text(name string) string {
	var text string
	if json.Unmarshal(e[name], &text) != nil {
		return string(e[name])
	}
	return text
}

// envelopeOf follows the queue, which takes the type from an envelope unless the headers are those of a binary event.
func envelopeOf(eventType string, headers map[string]string, body []byte) envelope {
	if !bytes.Contains(body, []byte(`"specversion"`)) {
		return nil
	}
	for name := range headers {
		if strings.EqualFold(name, "ce-id") {
			return nil
		}
	}
	var e envelope
	if json.Unmarshal(body, &e) != nil || e["specversion"] == nil || e.text("type") != eventType {
		return nil
	}
	return e
}

func addAttributes(headers map[string]string, e envelope) {
	for name, value := range e {
		_, isSet := headers["ce-"+name]
		if !isSet && name != "data" && name != "data_base64" && string(value) != "null" {
			headers["ce-"+name] = percentEncoded(e.text(name))
		}
	}
}

// percentEncoded follows the binding of CloudEvents for NATS.
func percentEncoded(value string) string {
	var encoded strings.Builder
	for _, c := range []byte(value) {
		if c > ' ' && c <= '~' && c != '"' && c != '%' {
			encoded.WriteByte(c)
		} else {
			fmt.Fprintf(&encoded, "%%%02X", c)
		}
	}
	return encoded.String()
}

func dataOf(e envelope) (data []byte, err error) {
	mediaType, _, _ := mime.ParseMediaType(e.text("datacontenttype")) // Without a type, the data is JSON.
	switch {
	case e.text("data_base64") != "":
		err = json.Unmarshal(e["data_base64"], &data)
		return data, err
	case e["data"] == nil:
		return []byte("null"), nil
	case mediaType == "" || strings.HasSuffix(mediaType, "/json") || strings.HasSuffix(mediaType, "+json"):
		return e["data"], nil
	}
	return []byte(e.text("data")), nil
}
