package textutil

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"regexp"
	"strings"

	"go.yaml.in/yaml/v3"
)

// This file reads the small, hand-written YAML files. It accepts the encodings and
// line endings that text editors produce. It rejects unknown keys, so that a typo never drops a
// setting silently.

const maxYAMLBytes = 1 << 20

// ReadYAML decodes a file into v, and returns its text as UTF-8 with LF line endings. It returns
// the text even if decoding fails.
func ReadYAML(path string, v any) (text []byte, err error) {
	file, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer file.Close()
	text, err = io.ReadAll(io.LimitReader(UTF8Reader(file), maxYAMLBytes+1))
	if err != nil {
		return nil, err
	}
	if len(text) > maxYAMLBytes {
		return nil, fmt.Errorf("%s is larger than %d MiB", path, maxYAMLBytes>>20)
	}
	text = []byte(strings.NewReplacer("\r\n", "\n", "\r", "\n").Replace(string(text)))
	if err := DecodeYAML(text, v); err != nil {
		return text, fmt.Errorf("%s: %w", path, err)
	}
	return text, nil
}

// These patterns match the parts of the YAML library's errors that name Go types. Decode replaces
// those parts with text that makes sense to users.
var (
	unknownKey = regexp.MustCompile(`field (.*) not found in type .*`)
	notAList   = regexp.MustCompile("cannot unmarshal !!\\w+ `.*` into \\[\\]string")
	wrongType  = regexp.MustCompile(`cannot unmarshal .*`)
)

// DecodeYAML decodes text into v. Empty text leaves v unchanged.
func DecodeYAML(text []byte, v any) error {
	decoder := yaml.NewDecoder(bytes.NewReader(text))
	decoder.KnownFields(true)
	err := decoder.Decode(v)
	for err == nil {
		var extra any
		err = decoder.Decode(&extra)
		if extra != nil {
			return errors.New("the file has several YAML documents: remove the --- line between them")
		}
	}
	if errors.Is(err, io.EOF) {
		return nil
	}
	if _, cause := YAMLMistake(text); cause != nil {
		return cause
	}
	if invalid, ok := errors.AsType[*yaml.TypeError](err); ok {
		message := unknownKey.ReplaceAllString(invalid.Errors[0], `unknown key "$1"`)
		message = notAList.ReplaceAllString(message, "expected a list: put the value in brackets, as in [a] or [a, b]")
		return errors.New(wrongType.ReplaceAllString(message, "unexpected kind of value: check the indentation"))
	}
	return err
}

// EncodeYAML returns v as YAML with the usual indentation.
func EncodeYAML(v any) ([]byte, error) {
	var out bytes.Buffer
	encoder := yaml.NewEncoder(&out)
	encoder.SetIndent(2)
	if err := errors.Join(encoder.Encode(v), encoder.Close()); err != nil {
		return nil, err
	}
	return out.Bytes(), nil
}
