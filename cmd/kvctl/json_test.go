package main

import (
	"bufio"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/cmd/kvctl/cli"
)

// allCommands returns the commands that have no subcommands.
func allCommands(parent *cobra.Command) (all []*cobra.Command) {
	for _, cmd := range parent.Commands() {
		all = append(all, allCommands(cmd)...)
		if !cmd.HasSubCommands() {
			all = append(all, cmd)
		}
	}
	return all
}

// The sentences of kvctl's own commands must become JSON, whichever command prints them.
func TestEveryCommandTurnsItsTextIntoJSON(t *testing.T) {
	contexts := filepath.Join(t.TempDir(), "contexts.yaml")
	require.NoError(t, os.WriteFile(contexts, nil, 0o600))
	for i := range allCommands(newRoot()) {
		root := newRoot()
		cmd, out := allCommands(root)[i], &strings.Builder{}
		root.SetOut(out)
		require.NoError(t, cmd.ParseFlags([]string{"-w", "json", "--contexts-file", contexts}))
		err := root.PersistentPreRunE(cmd, nil)
		if name := cli.CommandName(cmd); slices.Contains([]string{"completion", "help", "options"}, name) {
			require.ErrorContains(t, err, "has no JSON output")
		} else {
			require.NoError(t, err, name)
			fmt.Fprint(cmd.OutOrStdout(), "It is ")
			fmt.Fprint(cmd.OutOrStdout(), "done.\n\n{\"a\":1}\n")
			require.Equal(t, "{\"message\":\"It is done.\"}\n{\"a\":1}\n", out.String(), name)
		}
	}
}

func TestOutputFormatComesFromTheEnvironmentUnlessTheFlagIsGiven(t *testing.T) {
	t.Setenv("KVCTL_WRITE_OUT", "json")
	for args, want := range map[string]string{"version": `{"api":`, "version -w simple": "etcdctl version", "completion bash": "# bash"} {
		out, errs, _ := kvctlProcess(t, "", strings.Fields(args)...)
		require.True(t, strings.HasPrefix(out, want), "%s: %.80s%s", args, out, errs)
	}
}

// TestCommandsPrintOnlyJSONAndAcceptPathsAndDurations runs commands as processes, because those of
// etcdctl print directly to the standard output. It gives every backup target as a path, and every
// period as a duration.
func TestCommandsPrintOnlyJSONAndAcceptPathsAndDurations(t *testing.T) {
	c := startRestartableCluster(t)
	t.Chdir(t.TempDir())
	require.NoError(t, os.Mkdir("backups", 0o700))
	require.NoError(t, os.WriteFile("contexts.yaml", nil, 0o600))
	endpoints := []string{"--endpoints", c.clients[0], "--contexts-file=contexts.yaml", "--command-timeout=1d", "-w", "json"}
	for _, step := range []struct{ line, want string }{
		{"version", `"kvctl":`}, {"put k v", "header"}, {"get k", "kvs"}, {"put k w", "header"}, {"del other", "header"}, {"history k", "versions"},
		{"compaction 2", "has succeeded"}, {"compaction --physical 3", "compacted revision 3"}, {"defrag", "Finished"}, {"alarm list", "{"},
		{"lease grant 1d", `"TTL":86400`}, {"lease list", "leases"}, {"lease status", "86400"}, {"lock --ttl 1d l true", ""},
		{"endpoint status", "Status"}, {"endpoint hashkv", "HashKV"}, {"member list", "members"}, {"cluster versions", "level"},
		{"heat --since 1d --ago 1d", "rows"}, {"events --since 1d", "events"}, {"tree", "nodes"}, {"space", "total"}, {"slow", "slowest"},
		{"cluster settings set history-seconds 1d", `"value":"86400"`}, {"cluster settings reset history-seconds", `"set":false`},
		{"limit set l --prefix l --writes 1000", "writes"}, {"limit list", "limits"}, {"limit remove l", "{"},
		{"shard list", "replicas"}, {"shard rebalance", "decisions"}, {"shard transfer 2 any", "{"},
		{"backup start backups --keep 2w", "file:///"}, {"backup snapshot", `"revision":`}, {"backup status", `"keepDays":14`},
		{"backup verify backups", `"toRevision":`}, {"backup list ./backups", "{"}, {"backup restore backups -o restored.db", "message"},
		{"undo k --to-rev 3 --from backups --dry-run", "total"}, {"backup stop", "has ended"},
		{"backup rebuild backups --dry-run --backup-to backups", ""},
		{"cluster settings set backup-target backups", `"value":"file:///`}, {"cluster settings reset backup-target", `"set":false`},
		{"snapshot save saved.db", "Snapshot saved"}, {"snapshot status saved.db", "totalKey"},
		{"snapshot restore saved.db --data-dir restored", `"dataDir":"restored"`},
		{"support-bundle --cpu-profile-seconds 0s", "message"}, {"tenant export", `{"tenants":[]}`}, {"tenant list", "tenants"},
		{"context set c", "message"}, {"context list", `"name":"c"`}, {"context delete c", "message"},
		{"role add root", "header"}, {"user add root:all", "header"}, {"user grant-role root root", "header"}, {"user list", "users"},
		{"user get root", `"roles":["root"]`}, {"user get root --detail", `"permType":2`},
		{"auth enable", "has succeeded"}, {"auth disable --user root:all", "has succeeded"}, {"auth status", "header"},
	} {
		out, errs, code := kvctlProcess(t, "", slices.Concat(endpoints, strings.Fields(step.line))...)
		assert.Zero(t, code, "%s: %s%s", step.line, out, errs)
		assert.Contains(t, out, step.want, step.line)
		for lines := bufio.NewScanner(strings.NewReader(out)); lines.Scan(); {
			assert.True(t, json.Valid(lines.Bytes()), "%s: %s", step.line, lines.Text())
		}
	}
}
