package main

import (
	"flag"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/spf13/cobra/doc"
	"github.com/spf13/pflag"
	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/cmd/kvctl/cli"
)

var manual = flag.String("manual", "", "write kvctl's man pages and shell completions to this directory")

// asMarkdown escapes a command's help texts. The man page generator treats them as Markdown, in
// which <key> would be an HTML tag.
func asMarkdown(cmd *cobra.Command) {
	escape := strings.NewReplacer("<", `\<`, ">", `\>`, "*", `\*`, "_", `\_`).Replace
	cmd.Use, cmd.Short, cmd.Long = escape(cmd.Use), escape(cmd.Short), escape(cmd.Long)
	cmd.LocalNonPersistentFlags().VisitAll(func(f *pflag.Flag) { f.Usage = escape(f.Usage) })
}

// TestManual checks that each command has a man page, that kvctl's own page lists the global flags,
// and that there are completions for each shell.
func TestManual(t *testing.T) {
	dir := *manual
	if dir == "" {
		dir = t.TempDir()
	}
	pages, completions := filepath.Join(dir, "man"), filepath.Join(dir, "completions")
	require.NoError(t, os.MkdirAll(pages, 0o755))
	require.NoError(t, os.MkdirAll(completions, 0o755))

	root := newRoot()
	root.DisableAutoGenTag = true
	global := func(hidden bool) {
		root.PersistentFlags().VisitAll(func(f *pflag.Flag) { f.Hidden = hidden })
	}
	header := &doc.GenManHeader{Section: "1", Source: cli.Name, Manual: cli.Name}
	var write func(cmd *cobra.Command)
	write = func(cmd *cobra.Command) {
		page := filepath.Join(pages, strings.ReplaceAll(cmd.CommandPath(), " ", "-")+".1")
		f, err := os.Create(page)
		require.NoError(t, err)
		global(cmd != root)
		asMarkdown(cmd)
		one := *header
		require.NoError(t, doc.GenMan(cmd, &one, f))
		require.NoError(t, f.Close())
		text, err := os.ReadFile(page)
		require.NoError(t, err)
		require.Contains(t, string(text), strings.ReplaceAll(cmd.CommandPath(), " ", "-"))
		require.Equal(t, cmd == root, strings.Contains(string(text), "command-timeout"), page)
		for _, below := range cmd.Commands() {
			if below.IsAvailableCommand() && !below.IsAdditionalHelpTopicCommand() {
				write(below)
			}
		}
	}
	write(root)
	put, err := os.ReadFile(filepath.Join(pages, "kvctl-put.1"))
	require.NoError(t, err)
	require.Contains(t, string(put), "<key> <value>")

	root = newRoot()

	for shell, script := range map[string]func(string) error{
		"bash": func(path string) error { return root.GenBashCompletionFileV2(path, true) },
		"zsh":  root.GenZshCompletionFile,
		"fish": func(path string) error { return root.GenFishCompletionFile(path, true) },
	} {
		path := filepath.Join(completions, cli.Name+"."+shell)
		require.NoError(t, script(path))
		text, err := os.ReadFile(path)
		require.NoError(t, err)
		require.Contains(t, string(text), "__complete", shell)
	}
}
