package config

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"gopkg.in/natefinch/lumberjack.v2"
)

// ErrRotationNeedsOneFile means that log rotation is enabled without exactly one log file. The
// message is etcd's.
var ErrRotationNeedsOneFile = errors.New("--log-outputs requires a single file path when --log-rotate-config-json is defined")

// rotatedFile returns the log file to rotate, which must be the only file among the log outputs.
func (c *Config) rotatedFile() (string, error) {
	var files []string
	for _, output := range c.LogOutputs {
		if !slices.Contains([]string{"default", "stderr", "stdout", journalOutput}, output) {
			files = append(files, output)
		}
	}
	if len(files) != 1 {
		return "", ErrRotationNeedsOneFile
	}
	return files[0], nil
}

// rotation parses --log-rotation-config-json, using etcd's error messages.
func (c *Config) rotation() (*lumberjack.Logger, error) {
	file, err := c.rotatedFile()
	if err != nil {
		return nil, err
	}
	rotated := &lumberjack.Logger{}
	var wrongType *json.UnmarshalTypeError
	switch err := json.Unmarshal([]byte(c.logRotation), rotated); {
	case errors.As(err, &wrongType):
		return nil, fmt.Errorf("invalid log rotation config: %w", err)
	case err != nil:
		return nil, fmt.Errorf("improperly formatted log rotation config: %w", err)
	case rotated.MaxSize < 0 || rotated.MaxAge < 0 || rotated.MaxBackups < 0:
		return nil, errors.New("invalid log rotation config: maxsize, maxage and maxbackups must not be negative")
	}
	rotated.Filename = file
	return rotated, nil
}

// rotationKeys are the valid keys of --log-rotation-config-json.
var rotationKeys = []string{"filename", "maxsize", "maxage", "maxbackups", "localtime", "compress"}

// warnOfRotation warns about unknown keys in --log-rotation-config-json.
func (c *Config) warnOfRotation() {
	var keys map[string]json.RawMessage
	if !c.enableLogRotation || json.Unmarshal([]byte(c.logRotation), &keys) != nil {
		return // Validate reports invalid JSON
	}
	for _, key := range slices.Sorted(maps.Keys(keys)) {
		if !slices.Contains(rotationKeys, strings.ToLower(key)) {
			near, _ := nearest(key, slices.Values(rotationKeys))
			c.warn("log-rotation-config-json", fmt.Sprintf("unknown key %q: did you mean %s?", key, near))
		}
	}
}
