package config

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"regexp"
	"strings"

	"go.yaml.in/yaml/v3"
)

// laterDocuments warns about the YAML documents after the first. etcd and earlier releases ignore
// them, so applying or rejecting them could change or stop a running installation. If such a
// document has a security setting, `kvd check` fails, as it does for an unknown key of that kind.
func (f *file) laterDocuments(content []byte) {
	const reason = "has no effect: only the first YAML document of the configuration file is read, so remove the --- or ... line above it"
	// doubt fails the check if an ignored key is a security setting, and reports whether it is.
	doubt := func(key string, line int) bool {
		secure := soundsSecure(key) || f.table[key] != nil && f.table[key].guards()
		if secure {
			f.cfg.addDoubt(&Problem{Source: Source{Origin: FromFileKey, File: f.path, Line: line}, Err: fmt.Errorf("%s %s", key, reason)})
		}
		return secure
	}
	decoder := yaml.NewDecoder(bytes.NewReader(content))
	for number, parsed := 1, 0; ; number++ {
		var document yaml.Node
		switch err := decoder.Decode(&document); {
		case errors.Is(err, io.EOF):
			return
		case err != nil:
			f.cfg.warn(fmt.Sprintf("YAML document %d", number), fmt.Sprintf("%s. It is also invalid: %v", reason, err))
			for i, line := range strings.Split(string(content), "\n") {
				if key := keyInLine.FindStringSubmatch(line); i >= parsed && key != nil && doubt(key[1], i+1) {
					break
				}
			}
			return
		}
		parsed = lastLine(&document)
		if number == 1 || len(document.Content) == 0 || empty(document.Content[0]) {
			continue
		}
		body := document.Content[0]
		f.cfg.warn(fmt.Sprintf("YAML document %d in line %d", number, body.Line), reason)
		for i := 0; body.Kind == yaml.MappingNode && i < len(body.Content); i += 2 {
			if key := body.Content[i]; doubt(key.Value, key.Line) {
				break
			}
		}
	}
}

// keyInLine finds the keys of a document that cannot be parsed.
var keyInLine = regexp.MustCompile(`^\s*["']?([\w-]+)["']?\s*:`)

// lastLine returns the line in which a node's last value begins.
func lastLine(node *yaml.Node) int {
	for len(node.Content) > 0 {
		node = node.Content[len(node.Content)-1]
	}
	return node.Line
}
