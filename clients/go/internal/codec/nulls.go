package codec

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"
)

// checkNulls refuses a null that encoding/json has skipped, because a zero value would stand in for it.
func checkNulls(t reflect.Type, body []byte) error {
	if !bytes.Contains(body, []byte("null")) {
		return nil
	}
	var value any
	if err := unmarshal(body, &value); err != nil {
		return err
	}
	return findNull(t, value, "")
}

// findNull takes a value of JSON that encoding/json has read into a t.
func findNull(t reflect.Type, value any, path string) error {
	switch {
	case value == nil && !holdsNull(t):
		return fmt.Errorf("%q is null, which the type %s cannot hold: use a pointer, such as *string",
			strings.TrimPrefix(path, "."), t)
	case value == nil, t.Kind() == reflect.Interface, decodesItself(t):
		return nil
	case t.Kind() == reflect.Pointer:
		return findNull(t.Elem(), value, path)
	}
	switch value := value.(type) {
	case []any:
		for i, element := range value {
			if err := findNull(t.Elem(), element, fmt.Sprintf("%s[%d]", path, i)); err != nil {
				return err
			}
		}
	case map[string]any:
		for _, name := range slices.Sorted(maps.Keys(value)) {
			if err := findNull(memberType(t, name), value[name], path+"."+name); err != nil {
				return err
			}
		}
	}
	return nil
}

// holdsNull asks a type that has UnmarshalJSON. Many ignore a null, as time.Time does, and are then encoded as a value.
func holdsNull(t reflect.Type) bool {
	switch t.Kind() {
	case reflect.Pointer, reflect.Map, reflect.Slice, reflect.Interface:
		return true
	}
	probe := reflect.New(t)
	decoder, ok := probe.Interface().(json.Unmarshaler)
	if !ok {
		return t.Kind() == reflect.Struct && t.NumField() == 0
	}
	defer func() { _ = recover() }() // A type that panics for its zero value holds no null.
	if decoder.UnmarshalJSON([]byte("null")) == nil && !probe.Elem().IsZero() {
		return true
	}
	encoded, _ := json.Marshal(decoder) // After an error, it is empty.
	return string(encoded) == "null"
}

// memberType returns the type that a map or a struct has for a member of an object. An unknown member is an any.
func memberType(t reflect.Type, name string) reflect.Type {
	if t.Kind() == reflect.Map {
		return t.Elem()
	}
	var ofOtherCase reflect.Type
	for _, field := range fieldsOf(t) {
		if field.Name == name {
			return field.Type
		}
		if ofOtherCase == nil && strings.EqualFold(field.Name, name) {
			ofOtherCase = field.Type
		}
	}
	return cmp.Or(ofOtherCase, reflect.TypeFor[any]())
}

// fieldsOf returns a struct's fields with their names in JSON, in the order in which they win a name: the less deeply
// embedded ones first, and among those the tagged ones.
func fieldsOf(t reflect.Type) (fields []reflect.StructField) {
	seen := []reflect.Type{t}
	for level := seen; len(level) > 0; {
		var untagged []reflect.StructField
		deeper := len(seen)
		for _, each := range level {
			for field := range each.Fields() {
				tag := field.Tag.Get("json")
				name, _, _ := strings.Cut(tag, ",")
				switch inner := embeddedStruct(field); {
				case tag == "-", !field.IsExported() && inner == nil:
				case name != "":
					field.Name = name
					fields = append(fields, field)
				case inner == nil:
					untagged = append(untagged, field)
				case !slices.Contains(seen, inner):
					seen = append(seen, inner)
				}
			}
		}
		fields, level = append(fields, untagged...), seen[deeper:]
	}
	return fields
}

func embeddedStruct(field reflect.StructField) reflect.Type {
	t := field.Type
	if t.Kind() == reflect.Pointer {
		t = t.Elem()
	}
	if field.Anonymous && t.Kind() == reflect.Struct {
		return t
	}
	return nil
}
