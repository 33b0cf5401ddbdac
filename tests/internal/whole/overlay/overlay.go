package overlay

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"
)

// Overlay is a set of files that replace those on disk for one build.
type Overlay struct {
	files map[string]string // contents by absolute path
}

// New returns an overlay that replaces nothing.
func New() *Overlay { return &Overlay{files: map[string]string{}} }

// Add adds a file, or replaces its whole content.
func (o *Overlay) Add(path, content string) { o.files[path] = content }

// read returns a file's content, including the overlay's edits so far.
func (o *Overlay) read(path string) (string, error) {
	if text, edited := o.files[path]; edited {
		return text, nil
	}
	content, err := os.ReadFile(path)
	return string(content), err
}

// Apply overwrites the real files with the edits so far, and empties the overlay. Use it only on a
// copy of the source.
func (o *Overlay) Apply() error {
	for path, content := range o.files {
		if err := os.WriteFile(path, []byte(content), 0o644); err != nil {
			return err
		}
	}
	clear(o.files)
	return nil
}

// replace replaces a text that must occur exactly count times in a file.
func (o *Overlay) replace(path, old, new string, count int) error {
	text, err := o.read(path)
	if err != nil {
		return err
	}
	if found := strings.Count(text, old); found != count {
		return fmt.Errorf("%s contains this text %d times instead of %d: %q", path, found, count, old)
	}
	o.files[path] = strings.ReplaceAll(text, old, new)
	return nil
}

// Write stores the overlay in dir and returns the path to pass to the -overlay flag.
func (o *Overlay) Write(dir string) (string, error) {
	dir, err := filepath.Abs(dir)
	if err != nil {
		return "", err
	}
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return "", err
	}
	replace := map[string]string{}
	for path, content := range o.files {
		replace[path] = filepath.Join(dir, strings.ReplaceAll(path, "/", "_")+".txt")
		if err := os.WriteFile(replace[path], []byte(content), 0o644); err != nil {
			return "", err
		}
	}
	index, err := json.Marshal(map[string]any{"Replace": replace})
	if err != nil {
		return "", err
	}
	path := filepath.Join(dir, "overlay.json")
	return path, os.WriteFile(path, index, 0o644)
}
