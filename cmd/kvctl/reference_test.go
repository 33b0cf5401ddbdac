package main

import (
	"cmp"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
	"github.com/stretchr/testify/require"
)

var update = flag.Bool("update", false, "rewrite docs/kvctl.md")

const referenceHead = `# kvctl reference

[Manual index](README.md)

` + "`make generate`" + ` writes this page from kvctl's help texts. kvctl has all of etcdctl's commands, with
[a few differences](compatibility.md#differences-between-kvctl-and-etcdctl). Scripts should rely only on
[stable output](promises.md#stable-output).

`

// referencePage renders docs/kvctl.md.
func referencePage() string {
	var out strings.Builder
	out.WriteString(referenceHead)
	root := newRoot()
	out.WriteString("| Command | Description |\n|---|---|\n")
	for _, cmd := range root.Commands() {
		if cmd.IsAvailableCommand() {
			summary, _, _ := strings.Cut(cmd.Short, ". Use `") // the rest points to --help
			fmt.Fprintf(&out, "| [%s](#kvctl-%[1]s) | %s |\n", cmd.Name(), tableCell(summary))
		}
	}
	out.WriteString("\n## Global flags\n\nEach flag can also be set as a variable, such as `KVCTL_ENDPOINTS` or `ETCDCTL_ENDPOINTS`.\n")
	root.PersistentFlags().VisitAll(func(f *pflag.Flag) { f.Hidden = false })
	writeFlags(&out, root.PersistentFlags())
	for _, cmd := range root.Commands() {
		writeCommand(&out, cmd, "##")
	}
	return out.String()
}

func writeCommand(out *strings.Builder, cmd *cobra.Command, heading string) {
	if !cmd.IsAvailableCommand() {
		return
	}
	// Help texts are laid out for a terminal, so they stay preformatted.
	text := cmd.Parent().CommandPath() + " " + cmd.Use + "\n\n" + strings.TrimSpace(cmp.Or(cmd.Long, cmd.Short))
	if cmd.Example != "" {
		text += "\n\nExamples:\n" + strings.Trim(cmd.Example, "\n")
	}
	fmt.Fprintf(out, "\n%s %s\n\n```text\n%s\n```\n", heading, cmd.CommandPath(), text)
	writeFlags(out, cmd.LocalFlags())
	for _, below := range cmd.Commands() {
		writeCommand(out, below, "###")
	}
}

func writeFlags(out *strings.Builder, flags *pflag.FlagSet) {
	header := "\n| Flag | Default | Description |\n|---|---|---|\n"
	flags.VisitAll(func(f *pflag.Flag) {
		if f.Hidden || f.Name == "help" {
			return
		}
		argument, usage := pflag.UnquoteUsage(f)
		spelling := strings.TrimSpace("--" + f.Name + " " + argument)
		if f.Shorthand != "" {
			spelling = "-" + f.Shorthand + ", " + spelling
		}
		value := "`" + f.DefValue + "`"
		switch f.DefValue {
		case "", "false", "0", "0s", "[]":
			value = ""
		}
		fmt.Fprintf(out, "%s| `%s` | %s | %s |\n", header, spelling, value, tableCell(usage))
		header = ""
	})
}

var tableCell = strings.NewReplacer("|", `\|`, "<", `\<`, "*", `\*`, "\n", " ").Replace

func TestReferencePage(t *testing.T) {
	t.Setenv("TMPDIR", "/tmp") // the default of a flag
	path := filepath.Join("..", "..", "docs", "kvctl.md")
	if *update {
		require.NoError(t, os.WriteFile(path, []byte(referencePage()), 0o644))
	}
	written, err := os.ReadFile(path)
	require.NoError(t, err)
	require.Equal(t, referencePage(), string(written), "run make generate")
}
