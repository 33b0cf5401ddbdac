package upgrade

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/lni/dragonboat/v4/raftio"
	"github.com/lni/dragonboat/v4/raftpb"
	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/multiraft/logstore"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/command"
	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/testcluster"
	"github.com/kvd-io/kvd/tests/steady"
	"github.com/kvd-io/kvd/version"
)

// TestWriteUnfinished writes the data directories of three members with a released build; see
// doc.go. What a kill interrupts depends on timing, so it starts over until the Raft logs show all
// kinds of unfinished work.
func TestWriteUnfinished(t *testing.T) {
	f, build := newFixture(t, unfinishedDir)
	for attempt := range 30 {
		written := false
		ok := t.Run(fmt.Sprint(attempt), func(t *testing.T) {
			c := trio(t, build, f.level(t))
			ids := interrupt(t, c, build, f)
			f.pack(t, c.Dir, "m1/data", "m2/data", "m3/data")
			defer func() {
				if !written {
					require.NoError(t, os.Remove(f.archive()))
				}
			}()
			// Opening a log changes its files, so this comes after the archive.
			if err := checkUnfinished(t, c, ids, f.level(t)); err != nil {
				t.Skip(err)
			}
			written = true
		})
		if written || !ok {
			return
		}
	}
	t.Fatal("no attempt has left all kinds of work unfinished")
}

// interrupt fills a new cluster, and kills the third member. It then splits a shard, which cannot
// finish without that member, and kills the other members during a merge and under load. It records
// what was acknowledged, and returns the IDs of the shards by their first key.
func interrupt(t *testing.T, c *cluster.Cluster, build steady.Build, f fixture) map[string]uint64 {
	startAndFill(t, c, build)
	if f.level(t) == version.Level8 { // the data must open in spite of this setting
		administer(t, c, build.Kvctl, "cluster", "settings", "set", "raise-level", "off")
	}
	starts := []string{txnFirst, txnSecond, txnThird, mergeLeft, mergeRight, splitParent}
	for _, start := range starts {
		administer(t, c, build.Kvctl, "--command-timeout=1m", "shard", "split", start)
	}
	ids := map[string]uint64{}
	for _, s := range awaitSettled(t, c, build.Kvctl) {
		ids[s.Start] = s.ID
	}
	require.NoError(t, c.Members[2].Kill())
	rest := &cluster.Cluster{Members: c.Members[:2]}
	retry := func(args ...string) {
		testcluster.Eventually(t, func(ctx context.Context) error {
			_, err := rest.Kvctl(ctx, build.Kvctl, append([]string{asRoot}, args...)...)
			return err
		})
	}
	retry("get", "", "--from-key")
	if f.level(t) >= version.Level4 {
		retry("--tenant", "team", "put", "missed", "by the third member")
	}
	cli := testcluster.As(t, rest, "root", "secret")
	f.write(t, ".txt", dump(t, rest, cli, build.Kvctl))
	for _, start := range starts {
		owner := c.Members[0]
		if start == txnSecond {
			owner = c.Members[1]
		}
		retry("shard", "transfer", fmt.Sprint(ids[start]), owner.Name)
	}
	administer(t, rest, build.Kvctl, "--command-timeout=1m", "shard", "split", splitChild)

	ctx, cancel := context.WithCancel(testcluster.Context(t))
	var clients sync.WaitGroup
	defer clients.Wait()
	defer cancel()
	streams := newStreams()
	for _, s := range streams {
		require.NoError(t, s.write(ctx, cli))
	}
	// The streams begin with the merge, which keeps the logs small.
	clients.Go(func() {
		_, _ = rest.Kvctl(ctx, build.Kvctl, asRoot, "shard", "merge", fmt.Sprint(ids[mergeLeft]), fmt.Sprint(ids[mergeRight]))
	})
	for _, s := range streams {
		clients.Go(func() {
			for s.write(ctx, cli) == nil {
			}
		})
	}
	frozen := fmt.Sprintf(`"step":"freeze","left":%d,`, ids[mergeLeft])
	require.NoError(t, c.Members[0].WaitLog(testcluster.Within(t, 30*time.Second), frozen))
	require.NoError(t, c.Members[1].Kill())
	require.NoError(t, c.Members[0].Kill())
	cancel()
	clients.Wait()
	acknowledged, err := json.Marshal(streams)
	require.NoError(t, err)
	f.write(t, ".json", string(bytes.ReplaceAll(acknowledged, []byte("},"), []byte("},\n")))+"\n")
	return ids
}

// newStreams returns streams with distinct keys, most of them across shards.
func newStreams() (streams []*stream) {
	shards := [][]string{{mergeLeft}, {mergeRight}, {splitParent}, {splitChild}, {txnSecond, splitChild}}
	for range 5 {
		shards = append(shards, []string{txnFirst, txnSecond, txnThird}, []string{txnSecond, txnThird})
	}
	for i, starts := range shards {
		s := &stream{}
		for _, start := range starts {
			s.Keys = append(s.Keys, fmt.Sprintf("%s/%02d", start, i))
		}
		streams = append(streams, s)
	}
	return streams
}

// write sends the stream's next transaction.
func (s *stream) write(ctx context.Context, cli *clientv3.Client) error {
	var puts []clientv3.Op
	for _, key := range s.Keys {
		puts = append(puts, clientv3.OpPut(key, fmt.Sprint(len(s.Revisions)+1)))
	}
	resp, err := cli.Txn(ctx).Then(puts...).Commit()
	if err == nil {
		s.Revisions = append(s.Revisions, resp.Header.Revision)
	}
	return err
}

// checkUnfinished returns an error unless the Raft logs of the stopped members have unequal ends,
// an unfinished split, an unfinished merge and undecided transactions. Work counts as begun if both
// of the last two members have logged it, and as finished if one of them has.
func checkUnfinished(t *testing.T, c *cluster.Cluster, ids map[string]uint64, level version.Level) error {
	first, second, third := readLogs(t, c.Members[0], ids), readLogs(t, c.Members[1], ids), readLogs(t, c.Members[2], ids)
	shorter, longer := map[string]shardLog{}, map[string]shardLog{}
	unequal := false
	for start := range first {
		a, b := first[start], second[start]
		if len(a) > len(b) {
			a, b = b, a
		}
		shorter[start], longer[start] = a, b
		unequal = unequal || len(third[start]) < len(a) && len(a) < len(b)
	}
	if !unequal {
		return errors.New("no shard has three logs of different lengths")
	}
	isSplit := func(c *kvdpb.ShardCommand) bool { return c.GetSplit() != nil }
	isSplitDone := func(c *kvdpb.ShardCommand) bool { return c.GetSplitDone() != nil }
	if !shorter[splitParent].has(isSplit) || longer[splitParent].has(isSplitDone) {
		return errors.New("the split is not pending")
	}
	isFreeze := func(c *kvdpb.ShardCommand) bool { return c.GetFreeze() != nil }
	endsMerge := func(c *kvdpb.ShardCommand) bool { return c.GetAbsorb() != nil || c.GetAbsorbDiscard() != nil }
	if !shorter[mergeRight].has(isFreeze) || longer[mergeLeft].has(endsMerge) {
		return errors.New("the merge is not in progress")
	}

	// Below level 9, the parts belong to anchor commits. From then on they are staged.
	staged := level >= version.Level9
	undecided, undelivered := 0, 0
	for start, log := range shorter {
		for _, entry := range log {
			for _, part := range entry.decoded.GetTransactions().GetPrepares() {
				if (part.Staged != nil) != staged || longer[start].decides(part.Txn) {
					continue
				}
				decided := false
				for _, other := range longer {
					decided = decided || other.decides(part.Txn)
				}
				if decided {
					undelivered++
				} else {
					undecided++
				}
			}
		}
	}
	t.Logf("prepared parts: %d undecided, %d decided only in another shard", undecided, undelivered)
	if undecided == 0 || undelivered == 0 && !staged {
		return errors.New("a kind of unfinished transaction is missing")
	}
	return nil
}

// shardLog holds the commands in the Raft log of one replica.
type shardLog []loggedCommand

type loggedCommand struct {
	// Either batch holds an encoded batch of writes, or decoded holds another command.
	batch   []byte
	decoded *kvdpb.ShardCommand
}

func (l shardLog) has(match func(*kvdpb.ShardCommand) bool) bool {
	return slices.ContainsFunc(l, func(c loggedCommand) bool { return match(c.decoded) })
}

// decides reports whether the log commits or aborts a transaction. An anchor commits it in a batch.
func (l shardLog) decides(txn []byte) bool {
	return slices.ContainsFunc(l, func(c loggedCommand) bool {
		steps := c.decoded.GetTransactions()
		return bytes.Contains(c.batch, txn) ||
			slices.ContainsFunc(steps.GetDecisions(), func(d *kvdpb.TxnDecision) bool { return bytes.Equal(d.Txn, txn) }) ||
			slices.ContainsFunc(steps.GetAborts(), func(r *kvdpb.TxnRecord) bool { return bytes.Equal(r.Txn, txn) })
	})
}

// readLogs returns a stopped member's logs of the given shards, by their first key.
func readLogs(t *testing.T, m *cluster.Member, ids map[string]uint64) map[string]shardLog {
	store, err := logstore.Open(logstore.Options{
		Dir: filepath.Join(m.DataDir, "raft", "log"), Used: true, Logger: zap.NewNop(), Fatal: func(err error) { panic(err) },
	})
	require.NoError(t, err)
	defer store.Close()
	replicas, err := store.ListNodeInfo()
	require.NoError(t, err)
	logs := map[string]shardLog{}
	for start, id := range ids {
		at := slices.IndexFunc(replicas, func(r raftio.NodeInfo) bool { return r.ShardID == id })
		require.GreaterOrEqual(t, at, 0, "%s has no replica of shard %d", m.Name, id)
		snapshot, err := store.GetSnapshot(id, replicas[at].ReplicaID)
		require.NoError(t, err)
		entries, err := store.Peek(id, replicas[at].ReplicaID, snapshot.Index+1, 1<<30)
		require.NoError(t, err)
		for _, e := range entries {
			if e.Type != raftpb.EncodedEntry {
				continue
			}
			c := loggedCommand{batch: e.Cmd[1:]} // Dragonboat puts one byte before each command
			if !command.IsBatch(c.batch) {
				c = loggedCommand{decoded: &kvdpb.ShardCommand{}}
				require.NoError(t, proto.Unmarshal(e.Cmd[1:], c.decoded))
			}
			logs[start] = append(logs[start], c)
		}
	}
	return logs
}
