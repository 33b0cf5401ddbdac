package main

import (
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/cmd/kvctl/clitest"
)

// etcdctlCommands are the commands that `etcdctl help` of v3.7 lists.
const etcdctlCommands = "alarm auth check compaction completion defrag del downgrade elect endpoint get help lease lock " +
	"make-mirror member move-leader options put role snapshot txn user version watch"

func TestEveryEtcdctlCommandExists(t *testing.T) {
	root := newRoot()
	root.InitDefaultHelpCmd()
	mounted := make(map[string]bool)
	for _, cmd := range root.Commands() {
		mounted[cmd.Name()] = true
		require.NotEmpty(t, cmd.GroupID, cmd.Name())
		require.NotContains(t, cmd.Short+cmd.Long, "related commands")
	}
	for _, name := range strings.Fields(etcdctlCommands) {
		require.True(t, mounted[name], name)
		delete(mounted, name)
	}
	require.Equal(t, map[string]bool{"backup": true, "cluster": true, "console": true, "events": true, "heat": true, "history": true, "limit": true,
		"migrate": true, "recover": true, "shard": true, "slow": true, "space": true, "standby": true, "status": true, "support-bundle": true,
		"adopt": true, "cert": true, "context": true, "tenant": true, "top": true, "tree": true, "undo": true}, mounted)
}

// Usage is printed only for usage errors, so that it does not bury an error from the server.
func TestUsageIsPrintedOnlyForUsageErrors(t *testing.T) {
	var walk func(*cobra.Command)
	walk = func(cmd *cobra.Command) {
		require.Nil(t, cmd.PersistentPreRun, cmd.CommandPath())
		require.Nil(t, cmd.PersistentPreRunE, "%s hides that of the root", cmd.CommandPath())
		for _, child := range cmd.Commands() {
			walk(child)
		}
	}
	for _, cmd := range newRoot().Commands() {
		walk(cmd)
	}
	for args, typing := range map[string]bool{
		"member remove m1":     false,
		"shard split k":        false,
		"cluster settings":     false,
		"member remove --none": true,
		"snapshot save":        true,
	} {
		out, errs, code := kvctl(append([]string{"--endpoints", clitest.UnreachableEndpoint, "--dial-timeout=1s"}, strings.Fields(args)...)...)
		require.NotZero(t, code, args)
		require.Equal(t, typing, strings.Contains(out+errs, "Usage:"), "%s: %s", args, errs)
	}
}

func TestHelpSaysKvctlInsteadOfEtcdctl(t *testing.T) {
	var walk func(*cobra.Command)
	walk = func(cmd *cobra.Command) {
		for word := range strings.FieldsSeq(cmd.Short + " " + cmd.Long + " " + cmd.Example) {
			wrong := "etcdctl"
			if strings.HasPrefix(word, "https://github.com/etcd-io/") {
				wrong = "kvctl" // etcd's repository has no such directory
			}
			require.NotContains(t, word, wrong, cmd.CommandPath())
		}
		for _, child := range cmd.Commands() {
			walk(child)
		}
	}
	for _, cmd := range newRoot().Commands() {
		walk(cmd)
	}

	out, _, code := kvctl("shard", "--help")
	require.Zero(t, code)
	require.Contains(t, out, "list ")
	require.Contains(t, out, `Use "kvctl options" for a list of global command-line options`)
	require.NotContains(t, out, "--cacert", "global flags are hidden")
	out, _, code = kvctl("options")
	require.Zero(t, code)
	newRoot().PersistentFlags().VisitAll(func(f *pflag.Flag) {
		require.Contains(t, out, "--"+f.Name)
	})
}

func TestHelpCommandCanBeAbbreviated(t *testing.T) {
	for _, args := range []string{"h", "he", "hel"} {
		cmd, _, err := newRoot().Find([]string{args})
		require.NoError(t, err)
		require.Equal(t, "help", cmd.Name(), args)
	}
}

func TestEtcdctlAbbreviationsStillWork(t *testing.T) {
	cmd, _, err := newRoot().Find([]string{"t"})
	require.NoError(t, err)
	require.Equal(t, "txn", cmd.Name())
}
