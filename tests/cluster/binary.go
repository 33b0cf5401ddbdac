package cluster

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
)

// Binary returns the path of the kvd program with the given name. If the given environment variable
// is set, Binary returns its value. Otherwise it builds cmd/NAME into dir.
func Binary(dir, variable, name string) (string, error) {
	return Program(dir, variable, name, "github.com/kvd-io/kvd/cmd/"+name)
}

// Program is like Binary, but builds the given package.
func Program(dir, variable, name, pkg string) (string, error) {
	if path := os.Getenv(variable); path != "" {
		return filepath.Abs(path)
	}
	path := filepath.Join(dir, name)
	out, err := exec.Command("go", "build", "-buildvcs=false", "-o", path, pkg).CombinedOutput()
	if err != nil {
		return "", fmt.Errorf("building %s: %w\n%s", name, err, out)
	}
	return path, nil
}
