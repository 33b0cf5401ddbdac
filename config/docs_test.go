package config

import (
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

var update = flag.Bool("update", false, "regenerate docs/configuration.md")

// page returns the contents of docs/configuration.md.
func page(t *testing.T) string {
	var out strings.Builder
	head, err := os.ReadFile(filepath.Join("testdata", "configuration-head.md"))
	require.NoError(t, err)
	out.Write(head)
	table := Default().options()
	for _, group := range groups {
		fmt.Fprintf(&out, "\n### %s\n\n| Flag | Default | Description | Effect |\n|---|---|---|---|\n", group)
		for i := range table {
			option := &table[i]
			if option.group != group {
				continue
			}
			name := "`--" + option.name + "`"
			if option.fileOnly {
				name = "(file only)"
			}
			written, effect := option.defaultText(), "yes"
			if written != "" {
				written = "`" + written + "`"
			}
			if option.without != "" {
				effect = "*none*: " + option.without
			}
			fmt.Fprintf(&out, "| %s | %s | %s | %s |\n", name, written, strings.ReplaceAll(option.usage, "|", `\|`), effect)
		}
	}
	return out.String()
}

func TestConfigurationDocMatchesFlagTable(t *testing.T) {
	path := filepath.Join("..", "docs", "configuration.md")
	if *update {
		require.NoError(t, os.WriteFile(path, []byte(page(t)), 0o644))
	}
	written, err := os.ReadFile(path)
	require.NoError(t, err)
	require.Equal(t, page(t), string(written), "run make generate")
}
