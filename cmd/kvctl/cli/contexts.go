package cli

import (
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"
)

// A context is a name for the endpoints of a cluster and the credentials for them. The contexts
// file holds paths, and never a secret. Edits are atomic, and keep the comments and entries that
// they do not concern.

// Context is a named set of connection settings for kvctl. Each YAML key supplies the value of the
// global flag with the same name.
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
	*e = splitEndpoints(strings.Join(items, ","))
	return nil
}

// splitEndpoints splits a list at commas and spaces.
func splitEndpoints(list string) Endpoints { return strings.Fields(strings.ReplaceAll(list, ",", " ")) }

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

// ContextsFile is the content of a contexts file.
type ContextsFile struct {
	// Current names the context that a command uses if it has neither --context nor --endpoints.
	Current  string             `yaml:"current"`
	Contexts map[string]Context `yaml:"contexts"`

	path string
	text []byte
}

// defaultContextsPath returns the location of the user's contexts file.
func defaultContextsPath() (string, error) {
	dir, err := os.UserConfigDir()
	if err != nil {
		return "", fmt.Errorf("cannot locate the contexts file: %w; set --contexts-file", err)
	}
	return filepath.Join(dir, "kvctl", "contexts.yaml"), nil
}

// loadContextsFile reads a contexts file. If the file does not exist, it returns an empty
// ContextsFile and an error that matches fs.ErrNotExist.
func loadContextsFile(path string) (f *ContextsFile, err error) {
	f = &ContextsFile{path: path}
	f.text, err = ReadYAML(path, f)
	return f, err
}

// Names returns the names of all contexts, sorted.
func (f *ContextsFile) Names() []string { return slices.Sorted(maps.Keys(f.Contexts)) }

// Get validates and returns the named context. In the returned file paths, ~/ is expanded, and
// relative paths are resolved against the directory of the contexts file.
func (f *ContextsFile) Get(name string) (*Context, error) {
	c, found := f.Contexts[name]
	if !found {
		return nil, f.errUnknown(name)
	}
	if err := c.Check(); err != nil {
		return nil, fmt.Errorf("context %q in %s is invalid: %w", name, f.path, err)
	}
	for _, path := range []*string{&c.CACert, &c.Cert, &c.Key, &c.PasswordFile} {
		if rest, inHome := strings.CutPrefix(*path, "~/"); inHome {
			home, err := os.UserHomeDir()
			if err != nil {
				return nil, fmt.Errorf("context %q in %s: %w", name, f.path, err)
			}
			*path = filepath.Join(home, rest)
		} else if *path != "" && !filepath.IsAbs(*path) {
			*path = filepath.Join(filepath.Dir(f.path), *path)
		}
	}
	return &c, nil
}

// HasEmptyTenant reports whether a context has the key "tenant" with a null, empty or blank value.
func (f *ContextsFile) HasEmptyTenant(name string) bool {
	var keys struct{ Contexts map[string]map[string]any }
	if yaml.Unmarshal(f.text, &keys) != nil {
		return false
	}
	_, present := keys.Contexts[name]["tenant"]
	return present && strings.TrimSpace(f.Contexts[name].Tenant) == ""
}

// MentionsTenant reports whether any context might select a tenant. It also works for a file that
// Load could not parse.
func (f *ContextsFile) MentionsTenant() bool {
	return tenantKey.Match(f.text)
}

// tenantKey matches the word "tenant", and a key that is a common misspelling of it.
var tenantKey = regexp.MustCompile(`(?i)tenant|\bt[aemnt]{4,}s?\s*:`)

func (f *ContextsFile) errUnknown(name string) error {
	return fmt.Errorf("%s has no context %q: its contexts are %q", f.path, name, f.Names())
}
