package config

import (
	"bytes"
	"errors"
	"fmt"
	"io"

	"go.yaml.in/yaml/v3"
)

// laterDocuments checks the YAML documents after the first, which kvd ignores as etcd does.
func (f *file) laterDocuments(content []byte) {
	const reason = "only the first YAML document of the configuration file is read, so remove the --- or ... line above it"
	decoder := yaml.NewDecoder(bytes.NewReader(content))
	for number := 1; ; number++ {
		var document yaml.Node
		switch err := decoder.Decode(&document); {
		case errors.Is(err, io.EOF):
			return
		case err != nil:
			f.problem(0, nil, "YAML document %d is invalid (%w): %s", number, err, reason)
			return
		}
		if number == 1 || len(document.Content) == 0 || empty(document.Content[0]) {
			continue
		}
		body := document.Content[0]
		f.cfg.warn(fmt.Sprintf("YAML document %d in line %d", number, body.Line), "has no effect: "+reason)
		f.checkIgnored(body, reason)
	}
}
