package cli

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"reflect"
	"slices"

	"go.yaml.in/yaml/v3"
	"golang.org/x/sys/unix"

	"github.com/kvd-io/kvd/internal/diskutil"
	"github.com/kvd-io/kvd/internal/textutil"
)

// ContextsEditor changes a contexts file. The embedded ContextsFile keeps the content from before
// the changes.
type ContextsEditor struct {
	*ContextsFile
	root *yaml.Node
}

// editContextsFile calls change and saves the result, unless change fails. It creates a missing
// file.
func editContextsFile(path string, change func(*ContextsEditor) error) error {
	if target, err := filepath.EvalSymlinks(path); err == nil {
		path = target // replace the link's target, not the link
	}
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		return err
	}
	dir, err := os.Open(filepath.Dir(path))
	if err != nil {
		return err
	}
	defer dir.Close()
	_ = unix.Flock(int(dir.Fd()), unix.LOCK_EX) // some network file systems cannot lock a directory
	f, err := loadContextsFile(path)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	var document yaml.Node
	if err := yaml.Unmarshal(f.text, &document); err != nil {
		return fmt.Errorf("%s: %w", path, err)
	}
	if len(document.Content) == 0 || document.Content[0].Kind != yaml.MappingNode {
		document = yaml.Node{Kind: yaml.DocumentNode, Content: []*yaml.Node{{Kind: yaml.MappingNode}}}
	}
	if err := change(&ContextsEditor{ContextsFile: f, root: document.Content[0]}); err != nil {
		return err
	}
	text, err := textutil.EncodeYAML(&document)
	if err == nil {
		err = textutil.DecodeYAML(text, &ContextsFile{}) // fails if the change removed an anchor that is in use
	}
	if err != nil {
		return fmt.Errorf("cannot change %s: %w; edit the file by hand", path, err)
	}
	return diskutil.WriteAtomically(path, text)
}

// Use makes a context the current one. With an empty name, no context is current.
func (e *ContextsEditor) Use(name string) error {
	if name == "" {
		removeYAMLKey(e.root, "current")
		return nil
	}
	if _, err := e.Get(name); err != nil {
		return err
	}
	return putYAMLKey(e.root, "current", name)
}

// Set creates or replaces a context.
func (e *ContextsEditor) Set(name string, c Context) error {
	if err := c.Check(); err != nil {
		return fmt.Errorf("cannot save context %q: %w", name, err)
	}
	if reflect.DeepEqual(c, e.Contexts[name]) {
		return nil
	}
	if len(e.Contexts) == 0 {
		return putYAMLKey(e.root, "contexts", map[string]Context{name: c})
	}
	all, err := e.section()
	if err != nil {
		return err
	}
	return putYAMLKey(all, name, c)
}

// Delete removes a context. If it is the current one, no context is current afterward.
func (e *ContextsEditor) Delete(name string) error {
	if _, found := e.Contexts[name]; !found {
		return e.errUnknown(name)
	}
	all, err := e.section()
	if err != nil {
		return err
	}
	removeYAMLKey(all, name)
	if e.Current == name {
		return e.Use("")
	}
	return nil
}

// section returns the YAML node under the key "contexts", which maps names to contexts.
func (e *ContextsEditor) section() (*yaml.Node, error) {
	if i := findYAMLKey(e.root, "contexts"); i >= 0 && e.root.Content[i+1].Kind == yaml.MappingNode {
		return e.root.Content[i+1], nil
	}
	return nil, fmt.Errorf("cannot change %s, because its contexts come from a YAML alias: edit the file by hand", e.path)
}

// findYAMLKey returns the position of a key in a mapping's Content, or -1.
func findYAMLKey(mapping *yaml.Node, key string) int {
	for i := 0; i < len(mapping.Content); i += 2 {
		if mapping.Content[i].Value == key {
			return i
		}
	}
	return -1
}

func putYAMLKey(mapping *yaml.Node, key string, value any) error {
	var keyNode, valueNode yaml.Node
	if err := errors.Join(keyNode.Encode(key), valueNode.Encode(value)); err != nil {
		return err
	}
	if i := findYAMLKey(mapping, key); i >= 0 {
		mapping.Content[i+1] = &valueNode
	} else {
		mapping.Content = append(mapping.Content, &keyNode, &valueNode)
	}
	return nil
}

func removeYAMLKey(mapping *yaml.Node, key string) {
	if i := findYAMLKey(mapping, key); i >= 0 {
		mapping.Content = slices.Delete(mapping.Content, i, i+2)
	}
}
