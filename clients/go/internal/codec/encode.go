// Package codec writes and reads payloads. A payload arrives with the values that were enqueued, or a call fails.
package codec

import (
	"encoding"
	"encoding/json"
	"errors"
	"fmt"
	"reflect"
	"unicode/utf8"

	"pgoutbox.invalid/outbox/v2/internal/core"
)

// Encode returns the payload's JSON. It refuses what encoding/json would change or drop in silence.
func Encode(payload any) (text string, err error) {
	defer func() {
		if value := recover(); value != nil {
			err = fmt.Errorf("%w: its encoding has panicked: %v", core.ErrPayload, value)
		}
	}()
	// Marshal comes first, because it refuses cycles.
	encoded, err := json.Marshal(payload)
	if err == nil {
		err = checkValue(reflect.ValueOf(payload))
	}
	if err == nil && !utf8.Valid(encoded) {
		err = errInvalidText
	}
	if err != nil {
		return "", fmt.Errorf("%w: %w", core.ErrPayload, err)
	}
	return string(encoded), nil
}

var (
	errInvalidText = errors.New("a string is not valid UTF-8")
	errBytes       = errors.New("a []byte would become base64: use json.RawMessage for JSON, " +
		"Outgoing.Data for a binary body, or a string")

	jsonMarshaler = reflect.TypeFor[json.Marshaler]()
	textMarshaler = reflect.TypeFor[encoding.TextMarshaler]()
)

func checkValue(v reflect.Value) error {
	if !v.IsValid() || encodesItself(v.Type()) || v.CanAddr() && encodesItself(reflect.PointerTo(v.Type())) {
		return nil
	}
	switch v.Kind() {
	case reflect.String:
		if !utf8.ValidString(v.String()) {
			return errInvalidText
		}
	case reflect.Pointer, reflect.Interface:
		return checkValue(v.Elem())
	case reflect.Slice, reflect.Array:
		return checkElements(v)
	case reflect.Map:
		for key, value := range v.Seq2() {
			if err := errors.Join(checkValue(key), checkValue(value)); err != nil {
				return err
			}
		}
	case reflect.Struct:
		if err := checkExported(v.Type()); err != nil {
			return err
		}
		return checkFields(v)
	}
	return nil
}

func encodesItself(t reflect.Type) bool {
	return t.Implements(jsonMarshaler) || t.Implements(textMarshaler)
}

func checkElements(v reflect.Value) error {
	element := v.Type().Elem()
	isBytes := v.Kind() == reflect.Slice && element.Kind() == reflect.Uint8
	if isBytes && v.Len() > 0 && !encodesItself(reflect.PointerTo(element)) {
		return errBytes
	}
	for i := range v.Len() {
		if err := checkValue(v.Index(i)); err != nil {
			return err
		}
	}
	return nil
}

func checkFields(v reflect.Value) error {
	for field, value := range v.Fields() {
		check := checkValue
		if field.Tag.Get("json") == "-" {
			continue
		}
		if embedded := reflect.Indirect(value); field.Anonymous && embedded.Kind() == reflect.Struct {
			// An embedded struct may well add nothing, as a mutex does.
			check, value = checkFields, embedded
		} else if !field.IsExported() {
			continue
		}
		if err := check(value); err != nil {
			return fmt.Errorf("field %s: %w", field.Name, err)
		}
	}
	return nil
}

// checkExported refuses a struct that has fields, but none that encoding/json can see.
func checkExported(t reflect.Type) error {
	for field := range t.Fields() {
		if field.IsExported() || field.Anonymous {
			return nil
		}
	}
	if t.NumField() == 0 {
		return nil
	}
	return fmt.Errorf("%s has no exported field", t)
}
