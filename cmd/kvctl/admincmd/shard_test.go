package admincmd

import (
	"encoding/json"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/client/pkg/v3/transport"
	"go.etcd.io/etcd/pkg/v3/cobrautl"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"

	"github.com/kvd-io/kvd/cmd/kvctl/clitest"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

func TestShardListPrintsAlignedColumnsOrTable(t *testing.T) {
	address := clitest.Serve(t, &clitest.ShardAdmin{Shards: clitest.TwoShards()})
	out, _, code := kvctl("--endpoints", address, "shard", "list")
	require.Zero(t, code)
	require.Equal(t, `
ID  START     END         GENERATION  OWNER  REPLICAS                               SIZE   KEYS  PHASE    READS/S  WRITES/S  NOTE
2   (start)   "a\x00b"    3           m1     m1, 8e9e05c52164694d, m3 (non-voting)  12 MB  1000  serving  1.5      120       
9   "a\x00b"  (internal)  1           ?      m1 (down)                              ?      ?     unknown  ?        ?         m1\tdown
`, "\n"+out)

	out, _, code = kvctl("--endpoints", address, "shard", "list", "-w", "table")
	require.Zero(t, code)
	require.Equal(t, `
+----+----------+------------+------------+-------+---------------------------------------+-------+------+---------+---------+----------+----------+
| ID | START    | END        | GENERATION | OWNER | REPLICAS                              | SIZE  | KEYS | PHASE   | READS/S | WRITES/S | NOTE     |
+----+----------+------------+------------+-------+---------------------------------------+-------+------+---------+---------+----------+----------+
| 2  | (start)  | "a\x00b"   | 3          | m1    | m1, 8e9e05c52164694d, m3 (non-voting) | 12 MB | 1000 | serving | 1.5     | 120      |          |
| 9  | "a\x00b" | (internal) | 1          | ?     | m1 (down)                             | ?     | ?    | unknown | ?       | ?        | m1\tdown |
+----+----------+------------+------------+-------+---------------------------------------+-------+------+---------+---------+----------+----------+
`, "\n"+out)
}

func TestShardListPrintsShardDetailsAsJSON(t *testing.T) {
	address := clitest.Serve(t, &clitest.ShardAdmin{Shards: clitest.TwoShards()})
	out, _, code := kvctl("shard", "list", "-w", "json", "--endpoints="+address)
	require.Zero(t, code)
	decoder := json.NewDecoder(strings.NewReader(out))
	decoder.UseNumber()
	var got []map[string]any
	require.NoError(t, decoder.Decode(&got))
	require.Len(t, got, 2)
	require.Equal(t, json.Number("2"), got[0]["id"])
	require.Equal(t, "", got[0]["start"])
	require.Equal(t, `"a\x00b"`, got[0]["end"])
	require.Equal(t, map[string]any{"member_id": json.Number("2748"), "name": "m1"}, got[0]["owner"])
	require.Equal(t, json.Number("12345678"), got[0]["size_bytes"])
	require.Equal(t, map[string]any{"replica_id": json.Number("3"), "member_id": json.Number("3567"), "name": "m3", "voting": false},
		got[0]["replicas"].([]any)[2])
	require.Equal(t, json.Number("1.5"), got[0]["reads_per_second"])
	require.Nil(t, got[1]["writes_per_second"])
	require.Nil(t, got[1]["owner"])
	require.Nil(t, got[1]["keys"])
	require.Equal(t, true, got[1]["end_internal"])

	out, _, code = kvctl("shard", "show", "9", "-w", "json", "--endpoints="+address)
	require.Zero(t, code)
	require.NoError(t, json.Unmarshal([]byte(out), &got))
	require.Len(t, got, 1)
}

func TestShardSplitParsesQuotedAndEscapedKeys(t *testing.T) {
	admin := &clitest.ShardAdmin{Shards: clitest.TwoShards()}
	address := clitest.Serve(t, admin)
	for _, row := range []struct {
		args []string
		want string
	}{
		{[]string{"plain"}, "plain"},
		{[]string{`back\x00slash`}, `back\x00slash`},
		{[]string{`"a\x00b"`}, "a\x00b"},
		{[]string{"--escaped", `a\x00\"b`}, "a\x00\"b"},
		{[]string{"--escaped", `"a"`}, "a"},
		{[]string{"--", "-dash"}, "-dash"},
	} {
		out, errs, code := kvctl(append([]string{"--endpoints", address, "shard", "split"}, row.args...)...)
		require.Zero(t, code, errs)
		require.Equal(t, row.want, string(admin.SplitKeys[len(admin.SplitKeys)-1]))
		require.Equal(t, 3, strings.Count(out, "\n"), "both halves are shown")
	}
	count := len(admin.SplitKeys)
	for _, args := range [][]string{{""}, {`""`}, {`"open`}, {"--escaped", `\xzz`}, {"--escaped", ""}} {
		_, errs, code := kvctl(append([]string{"--endpoints", address, "shard", "split"}, args...)...)
		require.Equal(t, cobrautl.ExitBadArgs, code)
		require.Contains(t, errs, "Error: ")
	}
	require.Len(t, admin.SplitKeys, count)
}

func TestShardSplitWarnsOfManySmallShards(t *testing.T) {
	for _, row := range []struct {
		shards, members int
		bytes           int64
		warning         string
	}{
		{shards: 9, members: 3, bytes: 1e6, warning: "Warning: the store has 9 shards for only 9.0 MB of data"},
		{shards: 19, members: 9, bytes: 1e6, warning: "To return to 18 shards"},
		{shards: 8, members: 3, bytes: 1e6},
		{shards: 18, members: 9, bytes: 1e6},
		{shards: 64, members: 3, bytes: 100e6},
		{shards: 64, members: 3, bytes: -1},
	} {
		admin := &clitest.ShardAdmin{}
		for i := range row.shards {
			replicas := []*kvdpb.ShardReplica{{MemberId: uint64(i % row.members)}}
			admin.Shards = append(admin.Shards, &kvdpb.ShardInfo{Id: uint64(i), SizeBytes: row.bytes, Replicas: replicas})
		}
		out, errs, code := kvctl("--endpoints", clitest.Serve(t, admin), "shard", "split", "k", "-w", "json")
		require.Zero(t, code, errs)
		require.True(t, json.Valid([]byte(out)))
		require.Equal(t, row.warning == "", errs == "", "%+v: %s", row, errs)
		require.Contains(t, errs, row.warning)
	}
}

func TestShardCommandErrorsHaveMessageAndExitCode(t *testing.T) {
	address := clitest.Serve(t, &clitest.ShardAdmin{Shards: clitest.TwoShards()})
	foreign := clitest.Serve(t, nil)
	for _, row := range []struct {
		args []string
		code int
		want string
	}{
		{[]string{"--endpoints", address, "shard", "show", "77"}, cobrautl.ExitError, "Error: no shard 77\n"},
		{[]string{"--endpoints", address, "shard", "melt"}, cobrautl.ExitBadArgs, `unknown shard command "melt"`},
		{[]string{"--endpoints", address, "shard", "show", "two"}, cobrautl.ExitBadArgs, `Error: invalid shard ID "two"`},
		{[]string{"--endpoints", address, "shard", "show"}, cobrautl.ExitError, "Error: accepts 1 arg(s), received 0"},
		{[]string{"--endpoints", address, "shard", "list", "-w", "protobuf"}, cobrautl.ExitBadFeature, "Error: unsupported output format"},
		{[]string{"--endpoints", foreign, "shard", "list"}, cobrautl.ExitBadFeature,
			"Error: the server does not support this command: it is not kvd, or runs an older release\n"},
		{[]string{"--endpoints", "127.0.0.1:1", "--command-timeout=200ms", "shard", "list"}, cobrautl.ExitBadConnection, "Error: "},
		{[]string{"--endpoints", address, "--cacert", "/nonexistent", "shard", "list"}, cobrautl.ExitBadArgs, "/nonexistent"},
		{[]string{"--no-such-flag"}, cobrautl.ExitError, "Error: unknown flag: --no-such-flag"},
	} {
		_, errs, code := kvctl(row.args...)
		require.Equal(t, row.code, code, "%v: %s", row.args, errs)
		require.Contains(t, errs, row.want, row.args)
	}
}

func TestShardCommandsReadEnvironmentVariables(t *testing.T) {
	address := clitest.Serve(t, &clitest.ShardAdmin{Shards: clitest.TwoShards()})
	t.Setenv("ETCDCTL_ENDPOINTS", "") // the test restores it, even if the command changes it
	t.Setenv("ETCDCTL_WRITE_OUT", "json")
	t.Setenv("KVCTL_ENDPOINTS", address)
	out, errs, code := kvctl("shard", "list")
	require.Zero(t, code, errs)
	require.True(t, strings.HasPrefix(out, `[{"id":2,`), out)

	require.NoError(t, os.Unsetenv("ETCDCTL_ENDPOINTS"))
	t.Setenv("KVCTL_ENDPOINTS", "127.0.0.1:1")
	_, errs, code = kvctl("shard", "list", "--endpoints", address)
	require.Zero(t, code, "a flag beats KVCTL_: %s", errs)
}

func TestShardCommandsConnectOverTLS(t *testing.T) {
	dir := t.TempDir()
	info, err := transport.SelfCert(zap.NewNop(), dir, []string{"127.0.0.1:0"}, 1)
	require.NoError(t, err)
	info.TrustedCAFile = "" // do not request a client certificate
	config, err := info.ServerConfig()
	require.NoError(t, err)
	address := clitest.Serve(t, &clitest.ShardAdmin{Shards: clitest.TwoShards()}, grpc.Creds(credentials.NewTLS(config)))

	_, errs, code := kvctl("--endpoints", "https://"+address, "--cacert", filepath.Join(dir, "cert.pem"), "shard", "list")
	require.Zero(t, code, errs)
	_, errs, code = kvctl("--endpoints", "https://"+address, "--insecure-transport=false", "--insecure-skip-tls-verify", "shard", "list")
	require.Zero(t, code, errs)
	_, _, code = kvctl("--endpoints", "https://"+address, "--command-timeout=300ms", "shard", "list")
	require.NotZero(t, code, "nobody vouches for the certificate")
}
