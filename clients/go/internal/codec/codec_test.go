package codec

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math"
	"math/big"
	"net"
	"net/netip"
	"reflect"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgtype"

	"pgoutbox.invalid/outbox/v2/internal/core"
)

type placed struct {
	Cents int64 `json:"cents"`
}

type panicking struct{}

func (panicking) MarshalJSON() ([]byte, error) { panic("no") }

func TestEncodeRefusesWhatWouldNotArrive(t *testing.T) {
	cycle := map[string]any{}
	cycle["self"] = cycle
	for name, payload := range map[string]any{
		"JSON as bytes":       []byte(`{"a": 1}`),
		"bytes in a field":    struct{ Details []byte }{[]byte("{}")},
		"bytes deep down":     map[string]any{"a": []any{&struct{ B []byte }{[]byte("x")}}},
		"NaN":                 math.NaN(),
		"invalid UTF-8":       []string{"\xff"},
		"an invalid key":      map[string]int{"\xff": 1},
		"invalid raw JSON":    json.RawMessage("{"),
		"unexported fields":   struct{ cents int }{1},
		"an error":            map[string]any{"error": io.EOF},
		"a channel":           make(chan int),
		"a cycle":             cycle,
		"a marshaler's panic": panicking{},
	} {
		if text, err := Encode(payload); !errors.Is(err, core.ErrPayload) {
			t.Errorf("%s: got %q, %v", name, text, err)
		}
	}
}

func TestEncodeKeepsValues(t *testing.T) {
	type locked struct {
		sync.Mutex
		placed
		Secret []byte `json:"-"`
		hidden []byte
	}
	for want, payload := range map[string]any{
		`null`:                   nil,
		`{}`:                     struct{}{},
		`{"a":9007199254740993}`: json.RawMessage(`{"a": 9007199254740993}`),
		`"10.0.0.1"`:             net.IPv4(10, 0, 0, 1),
		`"2000-01-01T00:00:00Z"`: time.Date(2000, 1, 1, 0, 0, 0, 0, time.UTC),
		`{"cents":1}`:            &locked{placed: placed{1}, Secret: []byte("x"), hidden: []byte("x")},
	} {
		if got, err := Encode(payload); got != want || err != nil {
			t.Errorf("want %s, got %s, %v", want, got, err)
		}
	}
}

func decodes[T any](t *testing.T, body string, want T) {
	t.Helper()
	if got, err := Decode[T]([]byte(body)); err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("%s: got %#v, %v", body, got, err)
	}
}

func refuses[T any](t *testing.T, bodies ...string) {
	t.Helper()
	for _, body := range bodies {
		if got, err := Decode[T]([]byte(body)); !errors.Is(err, core.ErrPayload) {
			t.Errorf("%s: got %#v, %v", body, got, err)
		}
	}
}

func TestDecodeKeepsValues(t *testing.T) {
	type optional struct {
		Note string `json:"note,omitempty"`
	}
	decodes[any](t, `9007199254740993`, json.Number("9007199254740993"))
	decodes(t, `{"cents": 9007199254740993, "new": 1}`, placed{9007199254740993})
	decodes(t, `{"cents": 0}`, placed{})
	decodes(t, `{"cents": 0}`, &placed{})
	decodes(t, `{}`, optional{})
	decodes(t, `{"note": null}`, struct{ Note *string }{})
	decodes(t, `{"cents": 0, "note": null}`, placed{})
	decodes(t, `{"a": 1}`, struct{}{})
	decodes(t, `null`, struct{}{})
	decodes(t, `null`, []int(nil))
	decodes(t, "\xff no JSON", []byte("\xff no JSON"))
}

func TestANullNamesAFieldLikeAnyValue(t *testing.T) {
	type edited struct {
		Name string  `json:"name"`
		Note *string `json:"note,omitempty"`
	}
	decodes(t, `{"note": null}`, edited{})
	decodes(t, `{"id": 7, "note": null}`, edited{})
}

// laxTime panics if its zero value is encoded.
type laxTime struct{ *time.Time }

func (*laxTime) UnmarshalJSON([]byte) error { return nil }

func TestDecodeRefusesANullThatItsFieldCannotHold(t *testing.T) {
	type Shadowed struct {
		Note  string
		Depth int
		Width *int
		Count int
	}
	type Tagged struct {
		W int  `json:"Width"`
		C *int `json:"Count"`
	}
	type order struct {
		*Shadowed
		Tagged
		placed
		Note   *string
		Name   string `json:"name,omitempty"`
		IsPaid bool
		Lower  *int `json:"code"`
		Upper  int  `json:"CODE"`
		Total  json.Number
		At     time.Time
		Day    struct{ time.Time }
		Big    big.Int
		Lax    laxTime
		Host   netip.Addr
		Line   placed
		Lines  []*placed
		Sizes  map[string][2]float64
		Next   *order
	}
	for path, body := range map[string]string{
		"cents":           `{"cents": null}`,
		"name":            `{"cents": 1, "name": null}`,
		"ispaid":          `{"ispaid": null}`,
		"CODE":            `{"CODE": null}`,
		"Depth":           `{"Depth": null}`,
		"Total":           `{"Total": null}`,
		"At":              `{"At": null}`,
		"Day":             `{"Day": null}`,
		"Lax":             `{"Lax": null}`,
		"Big":             `{"Big": null}`,
		"Width":           `{"Width": null}`,
		"Host":            `{"Host": null}`,
		"Line":            `{"Line": null}`,
		"Lines[1].cents":  `{"Lines": [null, {"cents": null}]}`,
		"Sizes.box[1]":    `{"Sizes": {"box": [1, null]}}`,
		"Next.Next.cents": `{"Next": {"Next": {"cents": null}}}`,
	} {
		_, err := Decode[order]([]byte(body))
		if text := fmt.Sprint(err); !errors.Is(err, core.ErrPayload) ||
			!strings.Contains(text, strconv.Quote(path)) || !strings.Contains(text, "pointer") {
			t.Errorf("%s: got %v", body, err)
		}
	}
	refuses[[]int](t, `[1, null]`)
	decodes(t, `{"Note": null, "Count": null, "code": null, "name": "null"}`, order{Name: "null"})
}

// optional tells a null from a missing member, and cannot be encoded.
type optional struct{ isSet bool }

func (o *optional) UnmarshalJSON([]byte) error {
	o.isSet = true
	return nil
}

func TestDecodeKeepsANullThatItsFieldCanHold(t *testing.T) {
	type nullable struct {
		Pointer *int64
		At      *time.Time
		Map     map[string]int
		Slice   []int
		Any     any
		Raw     json.RawMessage
		Own     pgtype.Int8
		Skipped int `json:"-"`
		hidden  int
	}
	decodes(t, `{"Pointer": null, "At": null, "Map": null, "Slice": null, "Any": [null], "Raw": null, "Own": null,
		"Skipped": null, "-": null, "hidden": null, "unknown": {"Pointer": null}}`,
		nullable{Any: []any{nil}, Raw: json.RawMessage("null"), hidden: 0})
	decodes(t, `[null]`, []optional{{isSet: true}})
}

func TestDecodeRefusesAPayloadThatFillsNothing(t *testing.T) {
	bodies := []string{`null`, `{}`, `{"total": 5}`, `[]`, `{"cents": "5"}`, `{"cents": 1.5}`, `{"cents": 1} 2`, ``}
	bodies = append(bodies, `{"total": null}`)
	refuses[placed](t, bodies...)
	refuses[*placed](t, bodies...)
	refuses[int](t, `null`)
	refuses[string](t, "\"\xff\"")
}

func TestAStructuredEventLooksLikeABinaryOne(t *testing.T) {
	for want, members := range map[string]string{
		`{"a": 1}`: `"data": {"a": 1}`,
		`a "text"`: `"datacontenttype": "text/plain", "data": "a \"text\""`,
		"\xff\xd8": `"data_base64": "/9g="`,
		`null`:     `"subject": "42"`,
	} {
		body := `{"specversion": "1.0", "type": "paid", "tenant": "A & ö", ` + members + `}`
		headers, data, err := Open(core.Message{Type: "paid", JSON: body})
		if string(data) != want || headers["ce-tenant"] != "A%20&%20%C3%B6" || err != nil {
			t.Errorf("%s: got %q, %v, %v", members, data, headers, err)
		}
		if _, data, _ = Open(core.Message{Type: "paid", JSON: body, Headers: `{"ce-id": "1"}`}); string(data) != body {
			t.Errorf("%s: the payload of a binary event has become %q", members, data)
		}
	}
}
