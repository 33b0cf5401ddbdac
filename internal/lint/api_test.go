package lint

import (
	"go/ast"
	"path"
	"slices"
	"strings"
	"testing"
)

// newPublicPackages lists the unreleased packages that are deliberately not under an internal
// directory. From the next release on, their exported names can never be removed.
var newPublicPackages = []string{}

func TestNewPackagesAreInternal(t *testing.T) {
	for _, problem := range checkAPI(ownFiles(t), newPublicPackages) {
		t.Error(problem)
	}
}

// checkAPI reports each package that exports names to other modules, and is neither released nor
// allowed. A released package has a file in recordDir, named after its directory.
func checkAPI(files []*goFile, allowed []string) (problems []string) {
	known := map[string]bool{}
	for _, file := range files {
		if file.dir == recordDir {
			known[path.Base(file.path)] = true
		}
	}
	for _, file := range files {
		record := strings.ReplaceAll(file.dir, "/", "_") + ".go"
		if !file.importable() || known[record] || slices.Contains(allowed, file.dir) {
			continue
		}
		if slices.ContainsFunc(file.declarations(), func(d declaration) bool { return d.receiver == "" && ast.IsExported(d.name) }) {
			known[record] = true
			problems = append(problems, file.dir+" is a new public package, which the next release would promise forever: "+
				"move it under an internal directory, or list it in newPublicPackages (internal/lint/api_test.go)")
		}
	}
	return problems
}

func TestLintReportsNewPublicPackages(t *testing.T) {
	files := parseSources(t, map[string]string{
		recordDir + "/a_b.go": "package programs",
		"a/b/b.go":            "package b; func Added() {}",
		"a/internal/c/c.go":   "package c; func Func() {}",
		"fresh/fresh.go":      "package fresh; var Var int",
		"allowed/allowed.go":  "package allowed; func Func() {}",
		"cmd/x/main.go":       "package main; func Func() {}",
	})
	requireProblems(t, checkAPI(files, []string{"allowed"}), "fresh is a new public package")
}
