package main

import (
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/cmd/kvctl/cli"
	"github.com/kvd-io/kvd/cmd/kvctl/clitest"
)

// ownContexts gives the test an empty configuration directory and working directory.
func ownContexts(t *testing.T) {
	t.Chdir(t.TempDir())
	t.Setenv("HOME", t.TempDir())
	t.Setenv("XDG_CONFIG_HOME", "")
}

func mustRun(t *testing.T, line string) string {
	t.Helper()
	out, errs, code := kvctl(strings.Fields(line)...)
	require.Zero(t, code, "%s: %s", line, errs)
	return out
}

// connectionOf returns the endpoint, certificate, user and context that a command with these flags
// would use, or the text of its error.
func connectionOf(flags string) (described string) {
	root, global := cli.NewRoot()
	root.AddCommand(&cobra.Command{Use: "show", RunE: func(cmd *cobra.Command, _ []string) error {
		described = fmt.Sprintf("%s cert=%s user=%s:%s%s",
			global.Endpoints[0], filepath.Base(global.TLS.CertFile), global.User, global.Password, cli.InContext(cmd))
		return nil
	}})
	root.SetErr(io.Discard)
	root.SetOut(io.Discard)
	root.SetArgs(append([]string{"show"}, strings.Fields(flags)...))
	if err := root.Execute(); err != nil {
		return err.Error()
	}
	return described
}

func TestFlagsAndEnvironmentOverrideSavedContext(t *testing.T) {
	ownContexts(t)
	const local, prod = "127.0.0.1:2379 cert=. user=:", "p:1 cert=p.crt user=root:secret in context prod"
	require.Equal(t, local, connectionOf(""))
	require.NoError(t, os.WriteFile("password", []byte("secret\n"), 0o600))
	mustRun(t, "context set prod --endpoints p:1,p:2 --cert p.crt --key p.key --user root --password-file password")
	mustRun(t, "context set test --endpoints t:1")
	mustRun(t, "context set team --endpoints t:1 --tenant a")
	require.Equal(t, local, connectionOf(""))
	mustRun(t, "context use prod")
	t.Chdir(t.TempDir())
	require.NoError(t, os.WriteFile("other", []byte("typed"), 0o600))

	for _, c := range []struct{ variable, flags, want string }{
		{"", "", prod},
		{"", "--context test", "t:1 cert=. user=: in context test"},
		{"CONTEXT=test", "", "t:1 cert=. user=: in context test"},
		{"CONTEXT=test", "--context prod", prod},
		{"", "--user alice", "p:1 cert=p.crt user=alice: in context prod"},
		{"USER=alice:own", "", "p:1 cert=p.crt user=alice:own: in context prod"},
		{"PASSWORD=own", "", "p:1 cert=p.crt user=root:own in context prod"},
		{"", "--cert own.crt --key own.key", "p:1 cert=own.crt user=: in context prod"},
		{"", "--endpoints x:1", "x:1 cert=. user=:"},
		{"", "--endpoints p:2", "p:2 cert=. user=:"},
		{"ENDPOINTS=x:1", "", "x:1 cert=. user=:"},
		{"", "--discovery-srv example", local},
		{"", "--context prod --discovery-srv example", local},
		{"", "--context prod --endpoints p:2,x:1", "p:2 cert=. user=:"},
		{"CONTEXT=prod", "--endpoints x:1", "x:1 cert=. user=:"},
		{"", "--context prod --endpoints p:2", "p:2 cert=p.crt user=root:secret in context prod"},
		{"ENDPOINTS=x:1", "--context prod", "--context prod conflicts with the endpoints in the environment.*"},
		{"PASSWORD=own", "--password-file other", "p:1 cert=p.crt user=root:typed in context prod"},
		{"", "--password own --password-file other", "p:1 cert=p.crt user=root:own in context prod"},
		{"", "--context team --endpoints x:1", "context team selects tenant a, but does not list.*"},
		{"CONTEXT=team", "--endpoints x:1", "context team selects tenant a, but does not list.*"},
		{"", "--context=", "--context is empty.*"},
		{"", "--context typo", `.* has no context "typo".*`},
		{"", "--contexts-file missing", "cannot read the contexts.*"},
	} {
		t.Run(c.variable+" "+c.flags, func(t *testing.T) {
			if key, value, set := strings.Cut(c.variable, "="); set {
				t.Setenv("ETCDCTL_"+key, value)
			}
			require.Regexp(t, "^"+c.want+"$", connectionOf(c.flags))
		})
	}
	mustRun(t, "context unset")
	require.Equal(t, local, connectionOf(""))
}

func TestLostTenantChoiceIsRejected(t *testing.T) {
	ownContexts(t)
	mustRun(t, "context set host --endpoints h:1")
	mustRun(t, "context set team --endpoints h:1 --tenant a")
	mustRun(t, "context use team")
	_, errs, _ := kvctl("context", "set", "team", "--tenant=")
	require.Contains(t, errs, "the tenant of context team is empty")
	require.NoError(t, os.WriteFile("typo.yaml", []byte("{current: c, contexts: {c: {endpoints: h, tenent: a}}}"), 0o600))
	const accepted, bypassed = "cert=", "turn that context off"
	for _, c := range []struct{ variable, flags, want string }{
		{"KVCTL_TENANT=", "--context host", "KVCTL_TENANT is empty"},
		{"ETCDCTL_TENANT=", "", "ETCDCTL_TENANT is empty"},
		{"KVCTL_TENANT=", "--tenant a", accepted},
		{"KVCTL_CONTEXT=", "", "KVCTL_CONTEXT is empty"},
		{"ETCDCTL_ENDPOINTS=h:1", "", bypassed},
		{"", "--endpoints http://alias:1", bypassed},
		{"", "--discovery-srv example", bypassed},
		{"", "--endpoints h:1 --tenant a", accepted},
		{"", "--endpoints h:1 --context host", accepted},
		{"", "--endpoints h:1 --contexts-file typo.yaml", `unknown key "tenent"`},
		{"KVCTL_TENNANT=a", "--context host", "misspelling of KVCTL_TENANT"},
		{"etcdctl_tenant=a", "--context host", "misspelling of KVCTL_TENANT"},
		{"KVD_TENANT=a", "--context host", "misspelling of KVCTL_TENANT"},
		{"ETCD_TENANT=a", "--context host", "misspelling of KVCTL_TENANT"},
		{"KVCTL_TENANTNAME=a", "--context host", "misspelling of KVCTL_TENANT"},
		{"KVD_CONTEXT=team", "", "misspelling of KVCTL_CONTEXT"},
		{"", "--context host k –tenant=a", "write --tenant=a"},
		{"", "--context host k —tenant a", "write --tenant"},
		{"", "--context host –k -- –tenant=a", accepted},
		{"KVCTL_CONTXT=team", "", "misspelling of KVCTL_CONTEXT"},
		{"KVCTL_TENNANT=a", "--tenant a", accepted},
		{"KVCTL=/bin/kvctl", "", accepted},
		{"ETCDCTL_CERT=c", "", accepted},
	} {
		t.Run(c.variable+" "+c.flags, func(t *testing.T) {
			if key, value, set := strings.Cut(c.variable, "="); set {
				t.Setenv(key, value)
				t.Cleanup(func() { _ = os.Unsetenv(strings.Replace(key, "KVCTL_", "ETCDCTL_", 1)) }) // kvctl's copy
			}
			require.Contains(t, connectionOf(c.flags), c.want)
		})
	}
}

func TestEmptyTenantFlagErrorExplainsHowToReachHostCluster(t *testing.T) {
	ownContexts(t)
	mustRun(t, "context set host --endpoints "+clitest.UnreachableEndpoint)
	mustRun(t, "context set team --tenant a --endpoints "+clitest.UnreachableEndpoint)
	mustRun(t, "context use team")
	said := func(flags string) string {
		_, errs, code := kvctl(strings.Fields("shard list --tenant= " + flags)...)
		require.NotZero(t, code)
		return errs
	}
	require.Contains(t, said(""), "omit the flag and use a context without a tenant (context team selects tenant a)\n")
	require.Contains(t, said("--context host"), "To use the host cluster, omit the flag\n")
	require.Contains(t, said("--endpoints "+clitest.UnreachableEndpoint), "omit the flag and run `kvctl context unset`\n")
	t.Setenv("KVCTL_TENANT", "b")
	require.Contains(t, said("--context host"), "omit the flag and unset KVCTL_TENANT\n")
	t.Setenv("ETCDCTL_TENANT", "b")
	require.Contains(t, said("--context host"), "omit the flag and unset KVCTL_TENANT and unset ETCDCTL_TENANT\n")
}

func TestCommandsUseEndpointsOfSavedContext(t *testing.T) {
	ownContexts(t)
	address := clitest.Serve(t, &clitest.ShardAdmin{Shards: clitest.TwoShards()})
	mustRun(t, "--contexts-file own.yaml context set a --endpoints "+address)
	require.Contains(t, mustRun(t, "--contexts-file own.yaml --context a shard list"), "serving")

	// An invalid contexts file does not affect commands that have --endpoints or that need no
	// connection.
	require.NoError(t, os.WriteFile("own.yaml", []byte("contexts: ["), 0o600))
	mustRun(t, "--contexts-file own.yaml shard list --endpoints "+address)
	require.Contains(t, mustRun(t, "--contexts-file own.yaml cert init prod m1=10.0.0.1"), "--cert prod/users/root/client.crt")

	for _, flags := range []string{"--user root:secret", "--password secret"} {
		_, errs, code := kvctl(strings.Fields("context set a --endpoints a:1 " + flags)...)
		require.NotZero(t, code)
		require.Contains(t, errs, "stores no password")
	}
}

func TestCertInitDoesNotOverwriteContextOfAnotherCluster(t *testing.T) {
	ownContexts(t)
	mustRun(t, "context set prod --endpoints old:1")
	_, errs, code := kvctl("cert", "init", "prod", "m1=10.0.0.1")
	require.NotZero(t, code)
	require.Contains(t, errs, "a context named prod already exists")
	require.NoDirExists(t, "prod")

	mustRun(t, "cert init prod m1=10.0.0.1 --context new")
	mustRun(t, "cert add-member prod m2=10.0.0.2")
	require.Regexp(t, `new +https://10.0.0.1:2379,https://10.0.0.2:2379 .*\n +prod +old:1 `, mustRun(t, "context list"))
}

func TestStatusWarnsIfSuggestedCommandsWouldUseAnotherContext(t *testing.T) {
	ownContexts(t)
	mustRun(t, "context set prod --endpoints "+clitest.UnreachableEndpoint)
	mustRun(t, "context set test --endpoints "+clitest.UnreachableEndpoint)
	mustRun(t, "context use prod")
	for flags, want := range map[string]bool{"": false, "--context prod": false, "--context test": true, "--endpoints " + clitest.UnreachableEndpoint: true} {
		_, errs, _ := kvctl(strings.Fields("status --command-timeout=100ms " + flags)...)
		require.Equal(t, want, strings.Contains(errs, "the current context is prod"), "%s: %s", flags, errs)
	}
	t.Setenv("ETCDCTL_CONTEXT", "test")
	_, errs, _ := kvctl("tenant", "delete", "a", "--context=prod")
	require.Contains(t, errs, "the current context is test")
}

func TestContextListReportsAnUnknownCurrentContext(t *testing.T) {
	ownContexts(t)
	require.NoError(t, os.WriteFile("own.yaml", []byte("current: Prod\ncontexts: {prod: {endpoints: a}}"), 0o600))
	_, errs, code := kvctl("context", "list", "--contexts-file=own.yaml")
	require.NotZero(t, code)
	require.Contains(t, errs, `has no context "Prod"`)
}

func TestMistypedCertAndContextCommandsFail(t *testing.T) {
	ownContexts(t)
	for _, line := range []string{"context use-context prod", "cert rotate prod"} {
		args := strings.Fields(line)
		_, errs, code := kvctl(args...)
		require.NotZero(t, code, line)
		require.Contains(t, errs, "unknown "+args[0]+" command")
		require.Contains(t, mustRun(t, args[0]), "Available Commands")
	}
}

func TestCertCommandWarnsIfJoinSettingOfAMemberIsOutdated(t *testing.T) {
	ownContexts(t)
	warnings := func(line string) string {
		_, errs, code := kvctl(strings.Fields(line)...)
		require.Zero(t, code, errs)
		return errs
	}
	mustRun(t, "cert init prod m1=10.0.0.1")
	require.Regexp(t, `^Warning: m1 cannot rejoin .*\n  join: https://10.0.0.2:2380\n$`, warnings("cert add-member prod m2=10.0.0.2"))

	text, err := os.ReadFile("prod/members/m1/kvd.yaml")
	require.NoError(t, err)
	require.NoError(t, os.WriteFile("prod/members/m1/kvd.yaml", append(text, "join: https://10.0.0.2:2380\n"...), 0o600))
	require.Empty(t, warnings("cert add-member prod m3=10.0.0.3"))
	require.Regexp(t, `^Warning: m1 cannot rejoin .*\n  join: https://10.0.0.3:2380\n$`, warnings("cert remove-member prod m2"))
	require.Empty(t, warnings("cert remove-member prod m3"))
}
