package cli

import (
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/kvd-io/kvd/config"
	"github.com/kvd-io/kvd/internal/textutil"
)

// A context is a name for the endpoints of a cluster and the credentials for them. The contexts
// file holds paths, and never a secret. Edits are atomic, and keep the comments and entries that
// they do not concern.

type (
	// Context is a named set of connection settings.
	Context = config.Context
	// Endpoints is a context's list of endpoints.
	Endpoints = config.Endpoints
)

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
	f.text, err = textutil.ReadYAML(path, f)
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
	return c.Resolve(name, f.path)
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
