package config

import (
	"encoding/json"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/kvd-io/kvd/internal/textutil"
)

// resolved follows a YAML alias to the node that it refers to.
func resolved(node *yaml.Node) *yaml.Node {
	if node.Kind == yaml.AliasNode {
		return node.Alias
	}
	return node
}

// usesAnchor reports whether node contains an alias of the given anchor.
func usesAnchor(node *yaml.Node, anchor string) bool {
	if node.Kind == yaml.AliasNode {
		return node.Value == anchor
	}
	return slices.ContainsFunc(node.Content, func(child *yaml.Node) bool { return usesAnchor(child, anchor) })
}

// empty reports whether a key has no value.
func empty(node *yaml.Node) bool { return node.Kind == yaml.ScalarNode && node.ShortTag() == "!!null" }

// written converts a value in the configuration file to the syntax of a command-line flag. A string
// setting keeps its exact text even if it looks like a number or a boolean, such as the token 0123,
// the name 007 or the host name "no". A list is joined with commas.
func written(node *yaml.Node, kind string) (string, error) {
	switch node.Kind {
	case yaml.ScalarNode:
		return scalar(node, kind)
	case yaml.SequenceNode:
		elements := make([]string, len(node.Content))
		for i, element := range node.Content {
			element = resolved(element)
			if element.Kind != yaml.ScalarNode || empty(element) {
				return "", fmt.Errorf("element %d is not a string", i+1)
			}
			text, err := scalar(element, "string")
			if err != nil {
				return "", err
			}
			if kind == kindKeys {
				text = strings.ReplaceAll(text, ",", `\x2c`)
			}
			if strings.Contains(text, ",") {
				return "", fmt.Errorf("element %q contains a comma", text)
			}
			elements[i] = text
		}
		return strings.Join(elements, ","), nil
	case yaml.MappingNode:
		if kind == kindJSON {
			var content map[string]any
			if err := node.Decode(&content); err != nil {
				return "", err
			}
			text, err := json.Marshal(content)
			return string(text), err
		}
	}
	return "", fmt.Errorf("expected a value, found a mapping")
}

func scalar(node *yaml.Node, kind string) (string, error) {
	if node.ShortTag() == "!!binary" {
		var text string
		return text, node.Decode(&text)
	}
	switch kind {
	case kindBool:
		if on, ok := textutil.ParseYAMLBool(node.Value); ok {
			return strconv.FormatBool(on), nil
		}
	case kindNumber, kindSize, kindCounted, kindDuration:
		var value any
		if err := node.Decode(&value); err != nil {
			return "", err
		}
		switch value.(type) {
		case int, int64, uint64, float64:
		default:
			return node.Value, nil
		}
		// Parse numbers as etcd does: 0x10, 1_000 and 8e9 are valid, and a duration without a unit
		// is in nanoseconds.
		text, err := json.Marshal(value)
		if err == nil && kind == kindDuration {
			text = append(text, "ns"...)
		}
		return string(text), err
	}
	return node.Value, nil
}
