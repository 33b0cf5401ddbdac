package main

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/spf13/cobra"
	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/cmd/kvctl/cli"
	"github.com/kvd-io/kvd/cmd/kvctl/clitest"
	"github.com/kvd-io/kvd/console"
	"github.com/kvd-io/kvd/internal/netutil"
	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// tenantUse describes how to run a command, and what it must do if tenant a is selected.
type tenantUse struct {
	args string
	// tenant is a part of the name of a call that the tenant must receive, and host is the same for
	// the host cluster. If host is empty, the host cluster must receive no call.
	tenant, host string
	// says and omits are text that the output must and must not contain.
	says, omits string
	// endless is true for a command that runs until it is stopped, or retries failed calls.
	endless bool
}

// tenantUses has an entry for every command. A key may continue with arguments, to test a variant.
func tenantUses() map[string]tenantUse {
	const ignored = "selects tenant a, but"
	uses := map[string]tenantUse{
		"adopt finish":          {args: "missing", says: ignored},
		"adopt undo":            {args: "missing", says: ignored},
		"backup list":           {args: "$BACKUP", says: "kvd-tenants/a-", omits: "gone"},
		"backup prefer":         {args: "$BACKUP --timeline 8edbb0fcdf80fb92-0000", says: "tenant a is selected"},
		"backup restore":        {args: "$BACKUP -o out.db", says: "kvd-tenants/a-"},
		"backup verify $BACKUP": {says: "kvd-tenants/a-", omits: "gone"},
		"cert init":             {args: "new m1=127.0.0.1", omits: ignored},
		"cert add-member":       {args: "missing m2=127.0.0.1", omits: ignored},
		"cert remove-member":    {args: "missing m2", omits: ignored},
		"cert add-user":         {args: "missing app", says: ignored},
		"cert add-tenant":       {args: "missing b", omits: ignored},
		"cert renew":            {args: "missing", omits: ignored},
		"snapshot restore":      {args: "missing", says: ignored},
		"recover":               {args: "--lost m2 --dry-run", says: ignored},
		"check datascale":       {says: "cannot run in tenant a"},

		"defrag --cluster":          {tenant: "Defragment"},
		"endpoint hashkv --cluster": {tenant: "HashKV"},
		"endpoint health --cluster": {tenant: "Range"},
		"endpoint status --cluster": {tenant: "Maintenance/Status"},

		"console":          {tenant: "Range", endless: true},
		"lease keep-alive": {args: "1", tenant: "LeaseKeepAlive", endless: true},
		"migrate back":     {args: "--to $OTHER", tenant: "/"},
		"migrate copy":     {args: "--from $OTHER --prefix p", tenant: "/"},
		"top":              {tenant: "Status", endless: true},

		// These commands have no target.
		"completion":      {args: "bash", says: "bash completion"},
		"context delete":  {args: "team", says: "Deleted"},
		"context list":    {says: "TENANT"},
		"context set":     {args: "team", says: "Saved"},
		"context unset":   {says: "No context"},
		"context use":     {args: "team", says: "current context"},
		"adopt":           {says: "Available Commands"},
		"cert":            {says: "Available Commands"},
		"context":         {says: "Available Commands"},
		"shard":           {says: "Available Commands"},
		"help":            {says: "Usage"},
		"options":         {says: "--tenant"},
		"snapshot status": {args: "missing", says: "missing"},
		"version":         {says: "kvctl version"},
	}
	for sub, args := range map[string]string{
		"apply": "-f tenants.yaml", "create": "b", "delete": "b", "export": "", "list": "", "purge": "b", "rename": "b c",
		"restore": "b file", "set": "b --writes 1", "show": "b", "undelete": "b",
	} {
		uses["tenant "+sub] = tenantUse{args: args, host: "TenantAdmin", says: ignored}
	}
	// The remaining commands run in the tenant. They are grouped by their arguments.
	for args, commands := range map[string]string{
		"": `alarm disarm, alarm list, auth disable, auth enable, auth status, backup snapshot, backup status, backup stop, backup verify,
			check perf, cluster settings, cluster settings list, cluster versions, defrag, downgrade cancel, endpoint hashkv, endpoint health,
			endpoint status, events, heat, lease list, lease status, limit list, member list, role list, shard list, shard rebalance, slow, space,
			standby start, standby status, standby stop, standby verify, status, support-bundle, tree, txn, user list`,
		"1": `cluster settings reset, compaction, del, get, get --rev=1, history, lease grant, lease revoke, lease timetolive, limit remove, lock,
			member promote, member remove, member safe-to-stop, move-leader, role add, role delete, role get, shard cancel, shard merge,
			shard rebuild, shard show, shard split, snapshot save, user delete, user get, watch`,
		"1 1":                     "cluster settings set, elect, put, role revoke-permission, shard transfer, user grant-role, user revoke-role",
		"1 1 2":                   "shard move",
		"1 --peer-urls $OTHER":    "member add, member update",
		"3.6":                     "downgrade enable, downgrade validate",
		"--from $OTHER":           "migrate abort, migrate check, migrate start, migrate status, migrate switch, migrate verify",
		"--file users.yaml":       "auth apply",
		"$BACKUP":                 "backup rebuild",
		"$OTHER":                  "make-mirror",
		"file:///backup":          "backup start",
		"l --prefix p --writes 1": "limit set",
		"p --to-rev 1 --dry-run":  "undo",
		"r read k":                "role grant-permission",
		"u --interactive=false":   "user passwd",
		"u:password":              "user add",
	} {
		for command := range strings.SplitSeq(commands, ",") {
			uses[strings.TrimSpace(command)] = tenantUse{args: args, tenant: "/"}
		}
	}
	return uses
}

// lockedText collects text from several goroutines.
type lockedText struct {
	mu   sync.Mutex
	text strings.Builder
}

func (l *lockedText) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.Write(p)
}

func (l *lockedText) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.String()
}

// serveRecorder starts a server that records the names of its calls, and rejects most of them. If
// tenant is an address, the server forwards the connections for tenant a to it, like a host.
func serveRecorder(t *testing.T, tenant string) (address string, calls *lockedText) {
	calls = &lockedText{}
	return clitest.Serve(t, nil, grpc.UnknownServiceHandler(func(_ any, stream grpc.ServerStream) error {
		method, _ := grpc.MethodFromServerStream(stream)
		if method == kvdpb.TenantAdmin_Connect_FullMethodName && tenant != "" {
			return forwardToTenant(&grpc.GenericServerStream[kvdpb.TenantConnectRequest, kvdpb.CarriedBytes]{ServerStream: stream}, tenant)
		}
		fmt.Fprintln(calls, method)
		if strings.HasSuffix(method, "/MemberList") {
			return stream.SendMsg(&etcdserverpb.MemberListResponse{
				Header: &etcdserverpb.ResponseHeader{}, Members: []*etcdserverpb.Member{{ID: 1, Name: "m1"}, {ID: 2, Name: "m2"}},
			})
		}
		return status.Error(codes.InvalidArgument, "rejected by the test")
	})), calls
}

func forwardToTenant(stream kvdpb.TenantAdmin_ConnectServer, address string) error {
	if first, err := stream.Recv(); err != nil || first.Name != "a" {
		return cmp.Or(err, status.Error(codes.NotFound, "no such tenant"))
	}
	if err := stream.Send(&kvdpb.CarriedBytes{}); err != nil {
		return err
	}
	conn, err := net.Dial("tcp", address)
	if err == nil {
		netutil.RelayStream(conn, func(b []byte) error { return stream.Send(&kvdpb.CarriedBytes{Data: b}) }, stream.Recv)
	}
	return err
}

// hostBackupArgs returns the arguments that read a backup with the tenants "a" and "gone".
func hostBackupArgs(t *testing.T) string {
	const source = "../../feature/archive/client/testdata"
	dir := t.TempDir()
	require.NoError(t, os.CopyFS(dir, os.DirFS(source)))
	return fmt.Sprintf("file://%s/level-5 --identity %[1]s/level-5-test.key", dir)
}

func TestEveryCommandUsesTheSelectedTenantOrSaysOtherwise(t *testing.T) {
	if runtime.GOOS != "linux" {
		t.Skip("--tenant requires Linux")
	}
	uses, root, backup := tenantUses(), newRoot(), hostBackupArgs(t)
	root.InitDefaultHelpCmd()
	var walk func(*cobra.Command)
	walk = func(parent *cobra.Command) {
		for _, cmd := range parent.Commands() {
			if _, listed := uses[cli.CommandName(cmd)]; cmd.Runnable() && !listed {
				t.Errorf("%s is missing from tenantUses: decide what it does with a tenant", cmd.CommandPath())
			}
			require.Same(t, root.Flag(cli.TenantFlag), cmd.Flag(cli.TenantFlag), "%s hides the global --tenant", cmd.CommandPath())
			walk(cmd)
		}
	}
	walk(root)
	for command, use := range uses {
		t.Run(command, func(t *testing.T) {
			t.Parallel()
			use.check(t, command, backup)
		})
	}
}

// check runs a command in a subprocess whose current context selects tenant a.
func (use tenantUse) check(t *testing.T, command, backup string) {
	tenant, tenantCalls := serveRecorder(t, "")
	host, hostCalls := serveRecorder(t, tenant)
	// The second cluster of a migration looks empty. All of etcd's responses begin with a header.
	other := clitest.Serve(t, nil, grpc.UnknownServiceHandler(func(_ any, stream grpc.ServerStream) error {
		return stream.SendMsg(&etcdserverpb.RangeResponse{Header: &etcdserverpb.ResponseHeader{ClusterId: 1, Revision: 1}})
	}))
	dir := t.TempDir()
	for file, text := range map[string]string{
		"contexts.yaml": fmt.Sprintf("{current: team, contexts: {team: {endpoints: %q, tenant: a}}}", host),
		"tenants.yaml":  "tenants: [{name: b}]",
		"users.yaml":    "users: [{name: u, read: [/p/]}]",
	} {
		require.NoError(t, os.WriteFile(filepath.Join(dir, file), []byte(text), 0o600))
	}
	executable, err := os.Executable()
	require.NoError(t, err)
	ctx, stop := context.WithTimeout(t.Context(), 30*time.Second)
	defer stop()
	line := strings.NewReplacer("$BACKUP", backup, "$OTHER", "http://"+other).Replace(command + " " + use.args)
	cmd, out := exec.CommandContext(ctx, executable, strings.Fields(line)...), &lockedText{}
	cmd.Dir, cmd.Env = dir, []string{asKvctl + "=1", "KVCTL_CONTEXTS_FILE=contexts.yaml"}
	cmd.Stdin, cmd.Stdout, cmd.Stderr = strings.NewReader("\nget k\n\n\n"), out, out
	require.NoError(t, cmd.Start())
	if use.endless {
		for !strings.Contains(tenantCalls.String(), use.tenant) && timeutil.Sleep(ctx, 10*time.Millisecond) {
			readThroughConsole(ctx, out.String())
		}
		stop()
	}
	_ = cmd.Wait() // most commands fail, because the servers reject their calls
	require.NotErrorIs(t, ctx.Err(), context.DeadlineExceeded, out.String())
	for calls, want := range map[*lockedText]string{tenantCalls: use.tenant, hostCalls: use.host} {
		require.Contains(t, calls.String(), want, out.String())
		require.Equal(t, want == "", calls.String() == "", "unexpected calls: %s", calls)
	}
	require.Contains(t, out.String(), use.says)
	if use.omits != "" {
		require.NotContains(t, out.String(), use.omits)
	}
}

// readThroughConsole requests a key if output announces a console, which makes no calls by itself.
func readThroughConsole(ctx context.Context, output string) {
	found := regexp.MustCompile(`(http://\S+)/console/\n.*code +(\S+)\n`).FindStringSubmatch(output)
	if found == nil {
		return
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, found[1]+"/v3/kv/range", strings.NewReader("{}"))
	if err != nil {
		return
	}
	req.Header.Set(console.CodeHeader, found[2])
	if resp, err := http.DefaultClient.Do(req); err == nil {
		_ = resp.Body.Close()
	}
}

func TestBackupRestoreReadsTheTenantHoweverItIsSelected(t *testing.T) {
	backup := hostBackupArgs(t)
	ownContexts(t)
	restore := func(t *testing.T, flags string) (hash, errs string) {
		file := filepath.Join(t.TempDir(), "out.db")
		_, errs, code := kvctlProcess(t, "", strings.Fields("backup restore "+backup+" -o "+file+" "+flags)...)
		if code != 0 {
			require.NoFileExists(t, file)
			return "", errs
		}
		hash, _, code = kvctlProcess(t, "", "snapshot", "status", file)
		require.Zero(t, code)
		return hash, errs
	}
	host, _ := restore(t, "")
	tenant, _ := restore(t, "--tenant a")
	require.NotContains(t, []string{"", tenant}, host)
	require.NotEmpty(t, tenant)

	const rejected = ""
	for i, c := range []struct{ context, variable, flags, want, says string }{
		{"tenant: a", "", "", tenant, "the current context c selects tenant a"},
		{"tenant: a", "", "--context c", tenant, ""},
		{"tenant: a", "KVCTL_CONTEXT=c", "", tenant, ""},
		{"tenant: b", "KVCTL_TENANT=a", "", tenant, ""},
		{"tenant: b", "ETCDCTL_TENANT=b", "--tenant a", tenant, ""},
		{"tenant: a", "KVCTL_TENANT=", "", rejected, "KVCTL_TENANT is empty"},
		{"tenant: a, user: u, password-file: lost", "", "", tenant, ""},
		{"tenant: a, cert: alone", "", "", tenant, "is invalid"},
		{"tenant: a", "ETCDCTL_ENDPOINTS=other", "--context c", tenant, "conflicts"},
		{"tenant: a", "", "--endpoints e", rejected, "add --context c or --tenant a"},
		{"tenant: a", "", "--context typo", rejected, "has no context"},
		{"tenant: a", "", "--tenant=", rejected, "--tenant is empty"},
		{"tenant: [", "", "", rejected, "own.yaml"},
		{"tenant: [", "", "--tenant a", tenant, "Warning: own.yaml"},
		{"tennant: a", "", "", rejected, "unknown key"},
		{"user: [", "", "", host, "Warning: own.yaml"},
		{"tenant: ", "", "", rejected, "context c has an empty tenant"},
		{"tenant: ' '", "", "", rejected, "blank tenant"},
		{"", "KVCTL_TENANT=", "", rejected, "KVCTL_TENANT is empty"},
		{"", "", "--tenant=", rejected, "--tenant is empty"},
	} {
		t.Run(fmt.Sprint(i), func(t *testing.T) {
			require.NoError(t, os.WriteFile("own.yaml", []byte("{current: c, contexts: {c: {endpoints: e, "+c.context+"}}}"), 0o600))
			if key, value, set := strings.Cut(c.variable, "="); set {
				t.Setenv(key, value)
			}
			got, errs := restore(t, "--contexts-file own.yaml "+c.flags)
			require.Equal(t, c.want, got, "%+v: %s", c, errs)
			require.Contains(t, errs, c.says)
		})
	}
}

func TestEmptyTenantInContextIsRejected(t *testing.T) {
	ownContexts(t)
	address := clitest.Serve(t, &clitest.ShardAdmin{Shards: clitest.TwoShards()})
	for _, setting := range []string{"", "tenant:", "tenant: null", "tenant: ~", `tenant: ""`, "<<: {tenant: }"} {
		for _, line := range []string{"shard list --context c", "context use c", "context set c --user u"} {
			require.NoError(t, os.WriteFile("own.yaml", fmt.Appendf(nil, "contexts:\n c:\n  endpoints: %s\n  %s\n", address, setting), 0o600))
			_, errs, code := kvctl(strings.Fields("--contexts-file own.yaml " + line)...)
			require.Equal(t, setting != "", code != 0, errs)
			require.Equal(t, setting != "", strings.Contains(errs, "specify a tenant"), "%s with %q: %s", line, setting, errs)
		}
	}
}

func TestCertAddUserDoesNotGrantHostAccessForATenant(t *testing.T) {
	ownContexts(t)
	host, _ := serveRecorder(t, "")
	mustRun(t, "cert init prod m1="+host)
	mustRun(t, "context set team --tenant a --endpoints "+host)
	for _, flags := range []string{"--tenant a --read /app/", "--context team --readwrite /app/"} {
		_, errs, code := kvctl(strings.Fields("cert add-user prod app " + flags)...)
		require.NotZero(t, code)
		require.Contains(t, errs, "would grant access to the host cluster's keys")
		require.NoDirExists(t, "prod/users/app")
	}
}
