package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestPerformancePageAndChartMatchSavedResults(t *testing.T) {
	all, err := loadResults(projectDocs)
	if err != nil {
		t.Fatal(err)
	}
	if all.Setup.Overrides != "" {
		t.Errorf("%s was measured with %s", resultsFile, all.Setup.Overrides)
	}
	files, err := all.generate(projectDocs)
	if err != nil {
		t.Fatal(err)
	}
	for name, want := range files {
		if got, err := os.ReadFile(filepath.Join(projectDocs, name)); err != nil || string(got) != want {
			t.Errorf("docs/%s does not match %s; run make figures-render (%v)", name, resultsFile, err)
		}
	}
	for name := range pageTables {
		if !strings.Contains(files[pageFile], "<!--figures:"+name+"-->") {
			t.Errorf("docs/%s has no marker for the table %q", pageFile, name)
		}
	}
}
