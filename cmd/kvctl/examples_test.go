package main

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// example matches a kvctl command at the start of a line of a code block, or in inline code.
var example = regexp.MustCompile("(?m)^ *(?:\\$ )?kvctl ([^`|#\n]*)(?:$|[|#])|`kvctl ([^`|]*)`")

// TestDocExamplesUseOnlyExistingCommandsAndFlags checks the commands and flags of every kvctl
// example in the manual, including those in running text that no other test runs.
func TestDocExamplesUseOnlyExistingCommandsAndFlags(t *testing.T) {
	pages, err := filepath.Glob(filepath.Join("..", "..", "docs", "*.md"))
	require.NoError(t, err)
	internals, err := filepath.Glob(filepath.Join("..", "..", "docs", "internals", "*.md"))
	require.NoError(t, err)
	pages = append(pages, internals...)
	root, checked := newRoot(), 0
	for _, page := range append(pages, filepath.Join("..", "..", "README.md")) {
		if filepath.Base(page) == "kvctl.md" {
			continue // generated from the commands
		}
		content, err := os.ReadFile(page)
		require.NoError(t, err)
		for _, match := range example.FindAllStringSubmatch(strings.ReplaceAll(string(content), "\\\n", " "), -1) {
			line, _, _ := strings.Cut(match[1]+match[2], "$(")
			words := strings.Fields(line)
			cmd, _, err := root.Find(words)
			if err != nil {
				t.Errorf("%s: kvctl %s: %v", page, line, err)
				continue
			}
			checked++
			for i, word := range words {
				if i > 0 && words[i-1] == cmd.Name() && !cmd.Runnable() && !strings.HasPrefix(word, "-") {
					t.Errorf("%s: %s has no command %s", page, cmd.CommandPath(), word)
				}
				flag, long := strings.CutPrefix(word, "--")
				flag, _, _ = strings.Cut(flag, "=")
				if long && flag != "" && flag != "help" && cmd.Flag(flag) == nil {
					t.Errorf("%s: %s has no flag --%s", page, cmd.CommandPath(), flag)
				}
			}
		}
	}
	require.NotZero(t, checked)
}
