package codec

import (
	"bytes"
	"encoding"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"reflect"
	"unicode/utf8"

	"pgoutbox.invalid/outbox/v2/internal/core"
)

var (
	jsonUnmarshaler = reflect.TypeFor[json.Unmarshaler]()
	textUnmarshaler = reflect.TypeFor[encoding.TextUnmarshaler]()
)

// CheckType refuses a type that no payload can fill.
func CheckType[T any]() error {
	t := reflect.TypeFor[T]()
	if t.Kind() == reflect.Pointer {
		t = t.Elem()
	}
	if decodesItself(t) {
		return nil
	}
	switch t.Kind() {
	case reflect.Struct:
		return checkExported(t)
	case reflect.Interface:
		if t.NumMethod() == 0 {
			return nil
		}
	case reflect.Chan, reflect.Func, reflect.Complex64, reflect.Complex128, reflect.UnsafePointer:
	default:
		return nil
	}
	return fmt.Errorf("JSON cannot fill a %s", t)
}

// Decode reads a body as a T. A number without a declared type becomes a json.Number, which keeps its digits.
func Decode[T any](body []byte) (T, error) {
	var payload T
	if raw, ok := any(&payload).(*[]byte); ok {
		*raw = bytes.Clone(body)
		return payload, nil
	}
	err := unmarshal(body, &payload)
	if err == nil {
		err = checkFilled(reflect.ValueOf(&payload).Elem(), body)
	}
	if err == nil {
		err = checkNulls(reflect.TypeFor[T](), body)
	}
	if err != nil {
		return payload, fmt.Errorf("%w for %s: %w", core.ErrPayload, reflect.TypeFor[T](), err)
	}
	return payload, nil
}

func unmarshal(body []byte, into any) error {
	if !utf8.Valid(body) {
		return errInvalidText
	}
	decoder := json.NewDecoder(bytes.NewReader(body))
	decoder.UseNumber()
	if err := decoder.Decode(into); err != nil {
		return err
	}
	if _, err := decoder.Token(); !errors.Is(err, io.EOF) {
		return errors.New("more text follows its JSON")
	}
	return nil
}

func decodesItself(t reflect.Type) bool {
	return reflect.PointerTo(t).Implements(jsonUnmarshaler) || reflect.PointerTo(t).Implements(textUnmarshaler)
}

// checkFilled tells a payload of zero values from one that encoding/json has skipped.
func checkFilled(v reflect.Value, body []byte) error {
	if v.Kind() == reflect.Pointer && !v.IsNil() {
		v = v.Elem()
	}
	kind := v.Kind()
	switch {
	case !v.IsZero(), kind == reflect.Map, kind == reflect.Slice, kind == reflect.Interface:
		return nil
	case kind == reflect.Struct && v.NumField() == 0:
		return nil
	case string(bytes.TrimSpace(body)) == "null":
		return errors.New("it is null")
	case kind == reflect.Struct && !decodesItself(v.Type()) && !namesAField(v, body):
		return errors.New("it has none of that type's fields")
	}
	return nil
}

// namesAField also accepts the empty object if that is what the zero struct is sent as.
func namesAField(zero reflect.Value, body []byte) bool {
	var members map[string]json.RawMessage
	if json.Unmarshal(body, &members) != nil {
		return false
	}
	if len(members) == 0 {
		encoded, err := json.Marshal(zero.Interface())
		return err == nil && string(encoded) == "{}"
	}
	for name := range members {
		probe, _ := json.Marshal(map[string]any{name: nil}) // A string and nil cannot fail.
		decoder := json.NewDecoder(bytes.NewReader(probe))
		decoder.DisallowUnknownFields()
		if decoder.Decode(reflect.New(zero.Type()).Interface()) == nil {
			return true
		}
	}
	return false
}
