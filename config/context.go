package config

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"go.yaml.in/yaml/v3"
)

// Context is a named set of connection settings, for kvctl or for a standby's source. Each YAML key
// supplies the value of kvctl's global flag with the same name.
type Context struct {
	Endpoints    Endpoints `yaml:"endpoints"`
	CACert       string    `yaml:"cacert,omitempty"`
	Cert         string    `yaml:"cert,omitempty"`
	Key          string    `yaml:"key,omitempty"`
	User         string    `yaml:"user,omitempty"`
	PasswordFile string    `yaml:"password-file,omitempty"`
	Tenant       string    `yaml:"tenant,omitempty"`
}

// Endpoints is a list of endpoints. In YAML, it is either a list or a comma-separated string, as in
// --endpoints.
type Endpoints []string

// UnmarshalYAML implements yaml.Unmarshaler.
func (e *Endpoints) UnmarshalYAML(node *yaml.Node) error {
	items := []string{node.Value}
	if node.Kind != yaml.ScalarNode {
		if err := node.Decode(&items); err != nil {
			return err
		}
	}
	*e = SplitEndpoints(strings.Join(items, ","))
	return nil
}

// SplitEndpoints splits a list at commas and spaces.
func SplitEndpoints(list string) Endpoints { return strings.Fields(strings.ReplaceAll(list, ",", " ")) }

// Check returns an error if the context cannot be used.
func (c *Context) Check() error {
	switch {
	case len(c.Endpoints) == 0:
		return errors.New("it has no endpoints")
	case (c.Cert == "") != (c.Key == ""):
		return errors.New("it needs both cert and key, or neither")
	case strings.Contains(c.User, ":"):
		return errors.New("a context stores no password: use password-file")
	case c.PasswordFile != "" && c.User == "":
		return errors.New("it has a password-file but no user")
	}
	return nil
}

// Resolve validates the context with the given name in a contexts file. In the paths of the result,
// ~/ is expanded, and relative paths are resolved against the directory of the file.
func (c Context) Resolve(name, file string) (*Context, error) {
	if err := c.Check(); err != nil {
		return nil, fmt.Errorf("context %q in %s is invalid: %w", name, file, err)
	}
	for _, path := range []*string{&c.CACert, &c.Cert, &c.Key, &c.PasswordFile} {
		if rest, inHome := strings.CutPrefix(*path, "~/"); inHome {
			home, err := os.UserHomeDir()
			if err != nil {
				return nil, fmt.Errorf("context %q in %s: %w", name, file, err)
			}
			*path = filepath.Join(home, rest)
		} else if *path != "" && !filepath.IsAbs(*path) {
			*path = filepath.Join(filepath.Dir(file), *path)
		}
	}
	return &c, nil
}
