package main

import (
	"encoding/json"
	"fmt"
	"os"
	"reflect"
	"slices"
	"strconv"
	"strings"

	"k8s.io/apimachinery/pkg/api/resource"
	meta "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/util/intstr"
	"k8s.io/client-go/kubernetes/scheme"
)

// schema is the generated JSON file that the console reads. Objects maps "apiVersion kind" to an
// index into Types. Each entry of Types maps protobuf field numbers to field descriptions.
type schema struct {
	Objects map[string]int     `json:"objects"`
	Types   []map[string]field `json:"types"`
}

// field describes a protobuf field as the array [JSON name, kind, index into schema.Types]. The
// index is present only for fields that are encoded as messages.
type field []any

// special lists the Kubernetes types that have a custom JSON encoding, with the kind name by which
// the console recognizes each.
var special = map[reflect.Type]string{
	reflect.TypeFor[meta.Time](): "time", reflect.TypeFor[meta.MicroTime](): "time", reflect.TypeFor[meta.Duration](): "duration",
	reflect.TypeFor[resource.Quantity](): "quantity", reflect.TypeFor[intstr.IntOrString](): "either",
	reflect.TypeFor[runtime.RawExtension](): "raw", reflect.TypeFor[meta.FieldsV1](): "raw",
}

type writer struct {
	schema
	known map[reflect.Type]int
}

func main() {
	if err := write("../web/public/kubernetes.json"); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

func write(path string) error {
	w := &writer{schema: schema{Objects: make(map[string]int)}, known: make(map[reflect.Type]int)}
	types := scheme.Scheme.AllKnownTypes()
	var names []string
	found := make(map[string]reflect.Type)
	for kind, t := range types {
		// Skip the types that the API server never stores: options and lists, which have no
		// ObjectMeta, and internal API versions.
		if _, stored := t.FieldByName("ObjectMeta"); !stored || kind.Version == runtime.APIVersionInternal {
			continue
		}
		name := kind.GroupVersion().String() + " " + kind.Kind
		names, found[name] = append(names, name), t
	}
	// Sort the names, so that every run assigns the same indexes to the types.
	slices.Sort(names)
	for _, name := range names {
		number, err := w.message(found[name])
		if err != nil {
			return fmt.Errorf("%s: %w", name, err)
		}
		w.Objects[name] = number
	}
	text, err := json.Marshal(w.schema)
	if err != nil {
		return err
	}
	return os.WriteFile(path, append(text, '\n'), 0o644)
}

// message returns the index of the struct type t in w.Types. On the first call for a type, it adds
// the descriptions of the type's fields.
func (w *writer) message(t reflect.Type) (int, error) {
	if number, ok := w.known[t]; ok {
		return number, nil
	}
	number := len(w.Types)
	w.known[t], w.Types = number, append(w.Types, map[string]field{})
	for i := range t.NumField() {
		f := t.Field(i)
		tag, ok := f.Tag.Lookup("protobuf")
		if !ok || tag == "-" {
			continue // such as kind and apiVersion, which stand outside
		}
		parts := strings.Split(tag, ",")
		if len(parts) < 2 {
			return 0, fmt.Errorf("%s.%s: tag %q", t, f.Name, tag)
		}
		if _, err := strconv.Atoi(parts[1]); err != nil {
			return 0, fmt.Errorf("%s.%s: tag %q", t, f.Name, tag)
		}
		name, options, _ := strings.Cut(f.Tag.Get("json"), ",")
		described, err := w.field(name, f.Type)
		if err != nil {
			return 0, fmt.Errorf("%s.%s: %w", t, f.Name, err)
		}
		if f.Type.Kind() != reflect.Pointer && strings.Contains(options, "omitempty") {
			described[1] = described[1].(string) + "?"
		}
		w.Types[number][parts[1]] = described
	}
	return number, nil
}

// field returns the schema entry for a struct field of type t. The entry holds the field's name,
// which is empty for an embedded message, and its kind. The kind is a word such as "string", with
// optional markers:
//   - The prefix "*" means a list.
//   - The prefix "{}" means a map with string keys.
//   - The suffix "?", which the caller adds, means that JSON omits empty values that protobuf
//     includes.
func (w *writer) field(name string, t reflect.Type) (field, error) {
	prefix := ""
	if t.Kind() == reflect.Pointer {
		t = t.Elem()
	}
	switch {
	case t.Kind() == reflect.Slice && t.Elem().Kind() != reflect.Uint8:
		prefix, t = "*", t.Elem()
	case t.Kind() == reflect.Map:
		prefix, t = "{}", t.Elem()
	}
	if t.Kind() == reflect.Pointer {
		t = t.Elem()
	}
	if word, ok := special[t]; ok {
		return field{name, prefix + word}, nil
	}
	switch t.Kind() {
	case reflect.String:
		return field{name, prefix + "string"}, nil
	case reflect.Bool:
		return field{name, prefix + "bool"}, nil
	case reflect.Int32, reflect.Int64, reflect.Int, reflect.Uint32, reflect.Uint64:
		return field{name, prefix + "int"}, nil
	case reflect.Float64:
		return field{name, prefix + "double"}, nil
	case reflect.Slice:
		if prefix != "" && t.Elem().Kind() != reflect.Uint8 {
			// Protobuf encodes a list inside a map or another list as a message whose only field is
			// the list.
			inner, err := w.field("items", t)
			if err != nil {
				return nil, err
			}
			w.Types = append(w.Types, map[string]field{"1": inner})
			return field{name, prefix + "list", len(w.Types) - 1}, nil
		}
		return field{name, prefix + "bytes"}, nil
	case reflect.Struct:
		number, err := w.message(t)
		if err != nil {
			return nil, err
		}
		return field{name, prefix + "message", number}, nil
	}
	return nil, fmt.Errorf("nobody knows how %s is stored", t)
}
