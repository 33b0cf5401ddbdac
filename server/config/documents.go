package config

import (
	"bytes"
	"errors"
	"fmt"
	"io"

	"go.yaml.in/yaml/v3"
)

// laterDocuments warns about the YAML documents after the first. etcd and earlier releases ignore
// them, so applying or rejecting them could change or stop a running installation. If such a
// document has a security setting, `kvd check` fails, as it does for an unknown key of that kind.
func (f *file) laterDocuments(content []byte) {
	const reason = "has no effect: only the first YAML document of the configuration file is read, so remove the --- line above it"
	decoder := yaml.NewDecoder(bytes.NewReader(content))
	for number := 1; ; number++ {
		var document yaml.Node
		switch err := decoder.Decode(&document); {
		case errors.Is(err, io.EOF):
			return
		case err != nil:
			f.cfg.warn(fmt.Sprintf("YAML document %d", number), fmt.Sprintf("%s. It is also invalid: %v", reason, err))
			return
		case number == 1 || len(document.Content) == 0 || empty(document.Content[0]):
			continue
		}
		body := document.Content[0]
		f.cfg.warn(fmt.Sprintf("YAML document %d in line %d", number, body.Line), reason)
		for i := 0; body.Kind == yaml.MappingNode && i < len(body.Content); i += 2 {
			if key := body.Content[i]; soundsSecure(key.Value) || f.table[key.Value] != nil && f.table[key.Value].guards() {
				f.cfg.addDoubt(&Problem{Source: Source{Origin: FromFileKey, File: f.path, Line: key.Line}, Err: fmt.Errorf("%s %s", key.Value, reason)})
				break
			}
		}
	}
}
