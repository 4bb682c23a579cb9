package codec

import (
	"bytes"
	"cmp"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"
	"time"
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
		return fmt.Errorf("%q is null, which the type %s cannot hold: use a pointer, *%[2]s",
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

// holdsNull trusts UnmarshalJSON, except that of time.Time, which ignores a null. UnmarshalText never sees one.
func holdsNull(t reflect.Type) bool {
	switch t.Kind() {
	case reflect.Pointer, reflect.Map, reflect.Slice, reflect.Interface:
		return true
	}
	isEmpty := t.Kind() == reflect.Struct && t.NumField() == 0
	return isEmpty || reflect.PointerTo(t).Implements(jsonUnmarshaler) && t != reflect.TypeFor[time.Time]()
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

// fieldsOf returns a struct's fields with their names in JSON. Its own come before those of embedded structs.
func fieldsOf(t reflect.Type) (fields []reflect.StructField) {
	structs := []reflect.Type{t}
	for i := 0; i < len(structs); i++ {
		for field := range structs[i].Fields() {
			tag := field.Tag.Get("json")
			name, _, _ := strings.Cut(tag, ",")
			inner := field.Type
			if inner.Kind() == reflect.Pointer {
				inner = inner.Elem()
			}
			switch isEmbedded := field.Anonymous && inner.Kind() == reflect.Struct; {
			case tag == "-", !field.IsExported() && !isEmbedded:
			case name != "" || !isEmbedded:
				field.Name = cmp.Or(name, field.Name)
				fields = append(fields, field)
			case !slices.Contains(structs, inner):
				structs = append(structs, inner)
			}
		}
	}
	return fields
}
