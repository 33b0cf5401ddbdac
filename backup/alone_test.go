package backup

import (
	"bytes"
	"context"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.uber.org/zap"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/backup/etcdfile"
	"github.com/kvd-io/kvd/multiraft"
	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/placement/authstate"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard"
	"github.com/kvd-io/kvd/shard/command"
	"github.com/kvd-io/kvd/shard/crossshard"
	"github.com/kvd-io/kvd/shard/ownership"
	"github.com/kvd-io/kvd/shard/shardstate"
)

// left and right are the IDs of the two shards in these tests. The boundary between them is the key
// "m".
const left, right = 2, 3

// survivor is a member without quorum. The test applies the log entries of its replicas.
type survivor struct {
	Cluster
	shard.TxnResolver
	t        *testing.T
	view     *clusterstate.View
	replicas map[uint64]*shard.Replica
	seq      map[uint64]uint64
	ledger   *crossshard.Ledger
	resolved int64
	quorum   bool
	engine   *mvcc.Engine
	// unapplied holds the end of each replica's log, and term is the term of all entries. Once
	// unapplied is not nil, new entries are only added to it.
	unapplied map[uint64][][]byte
	term      uint64
}

func (s *survivor) Replica(id uint64) (*shard.Replica, bool) {
	r, ok := s.replicas[id]
	return r, ok
}

func (s *survivor) View() *clusterstate.View               { return s.view }
func (s *survivor) HasQuorum(uint64) bool                  { return s.quorum }
func (s *survivor) Barrier(context.Context) error          { return context.DeadlineExceeded }
func (s *survivor) Ledger() *crossshard.Ledger             { return s.ledger }
func (s *survivor) ResolvedRevision(context.Context) int64 { return s.resolved }

// newSurvivor returns a member that has the keys b and c at revision 2.
func newSurvivor(t *testing.T) *survivor {
	descs := map[uint64]*kvdpb.Descriptor{
		left:  {Shard: left, Generation: 1, Start: keyspace.Min(), End: userKey("m")},
		right: {Shard: right, Generation: 1, Start: userKey("m"), End: keyspace.Max()},
	}
	s := &survivor{
		t: t, view: &clusterstate.View{Map: clusterstate.NewMap(1, descs), Auth: &authstate.State{}},
		replicas: map[uint64]*shard.Replica{}, seq: map[uint64]uint64{}, ledger: &crossshard.Ledger{},
	}
	engine, err := mvcc.NewEngine(mvcc.EngineOptions{NoBackground: true})
	require.NoError(t, err)
	s.engine, s.term = engine, 1
	t.Cleanup(func() { require.NoError(t, engine.Close()) })
	for id, d := range descs {
		r, err := shard.New(shard.Config{
			Member: 1, Incarnation: 1, Shard: id, Replica: 1, Engine: engine, Dir: t.TempDir(), Txns: s,
			Raft: struct{ shard.Raft }{}, Sequencer: struct{ ownership.Sequencer }{}, Workers: shard.NewWorkers(1),
		})
		require.NoError(t, err)
		_, err = r.Open(nil)
		require.NoError(t, err)
		t.Cleanup(func() { require.NoError(t, r.Close()) })
		s.replicas[id] = r
		s.command(id, &kvdpb.ShardCommand{Command: &kvdpb.ShardCommand_Init{Init: &kvdpb.ShardInit{Descriptor_: d}}})
		s.command(id, &kvdpb.ShardCommand{Command: &kvdpb.ShardCommand_Claim{Claim: &kvdpb.Claim{Member: 2, Replica: 2, Incarnation: 1}}})
		s.command(id, &kvdpb.ShardCommand{Command: &kvdpb.ShardCommand_Serving{Serving: &kvdpb.Serving{Epoch: 1}}})
	}
	s.write(left, command.Txn{Revision: 2, Effects: []mvcc.Effect{creation("b"), creation("c")}})
	return s
}

func userKey(key string) []byte { return keyspace.User([]byte(key)) }

func creation(key string) mvcc.Effect {
	return mvcc.Effect{Key: userKey(key), Value: []byte("v"), Version: 1}
}

func (s *survivor) apply(id uint64, cmd []byte) {
	if s.unapplied != nil {
		s.unapplied[id] = append(s.unapplied[id], cmd)
		return
	}
	index, _ := s.replicas[id].Applied()
	entries := []multiraft.Entry{{Index: index + 1, Cmd: cmd}}
	require.NoError(s.t, s.replicas[id].Apply(entries))
	require.Equal(s.t, shardstate.Accepted, shardstate.Rejection(entries[0].Result))
}

func (s *survivor) command(id uint64, c *kvdpb.ShardCommand) {
	cmd, err := proto.Marshal(c)
	require.NoError(s.t, err)
	s.apply(id, cmd)
}

func (s *survivor) write(id uint64, txn command.Txn) {
	s.apply(id, (&command.Batch{Epoch: 1, Seq: s.seq[id], Txns: []command.Txn{txn}}).Encode())
	s.seq[id]++
}

func (s *survivor) step(id uint64, c *kvdpb.ShardTransactions) {
	c.Epoch, c.Seq = 1, s.seq[id]
	s.command(id, &kvdpb.ShardCommand{Command: &kvdpb.ShardCommand_Transactions{Transactions: c}})
	s.seq[id]++
}

var txnID = []byte("t")

func (s *survivor) decide(id uint64, revision int64) {
	s.step(id, &kvdpb.ShardTransactions{Decisions: []*kvdpb.TxnDecision{{Txn: txnID, Revision: revision}}})
}

func (s *survivor) forget(id uint64) { s.step(id, &kvdpb.ShardTransactions{Forgets: [][]byte{txnID}}) }

// stage applies one shard's staged writes for a parallel commit of two cross-shard transactions, at
// revisions 4 and 5.
func (s *survivor) stage(id uint64, packed bool) {
	update := mvcc.Effect{Key: userKey("b"), Value: []byte("w"), Create: 2, Version: 2, Lease: 7}
	effects, subs := []mvcc.Effect{update, creation("a")}, []int64{0}
	if id == right {
		effects, subs = []mvcc.Effect{creation("y"), creation("z")}, []int64{1}
	}
	batch := command.Batch{History: true, Txns: []command.Txn{
		{Revision: 4, Effects: effects[:1], Subs: subs}, {Revision: 5, Effects: effects[1:], Subs: subs},
	}}
	part := &kvdpb.Prepared{
		Txn: txnID, Anchor: s.replicas[id].Descriptor().Start,
		Staged: &kvdpb.StagedWrites{FirstRevision: 4, LastRevision: 5, Batch: batch.Encode()},
	}
	for _, key := range [][]byte{keyspace.Min(), userKey("m")} {
		if packed {
			part.PackedParticipants = crossshard.AppendParticipant(part.PackedParticipants, crossshard.Participant{Key: key})
		} else {
			part.Participants = append(part.Participants, &kvdpb.KeySpan{Start: key})
		}
	}
	s.step(id, &kvdpb.ShardTransactions{Prepares: []*kvdpb.Prepared{part}})
}

var anchorParticipants = []*kvdpb.KeySpan{{Start: userKey("b"), End: userKey("m")}}

// prepare applies the left shard's prepared writes for a cross-shard transaction that the right
// shard (the anchor) commits. The writes are a bulk delete, and a put whose key the transaction
// then deletes.
func (s *survivor) prepare() {
	bulk := mvcc.Effect{Key: userKey("b"), Tombstone: true, Bulk: &mvcc.BulkDelete{End: userKey("d"), Count: 2}}
	put := creation("e")
	del := mvcc.Effect{Key: put.Key, Tombstone: true, Ended: &mvcc.Put{Sub: 2, Value: put.Value, Version: 1}}
	s.step(left, &kvdpb.ShardTransactions{Prepares: []*kvdpb.Prepared{{
		Txn: txnID, Anchor: userKey("z"), Participants: anchorParticipants,
		Effects: []*kvdpb.KeyEffect{shardstate.KeyEffect(&bulk, 0), shardstate.KeyEffect(&put, 2), shardstate.KeyEffect(&del, 3)},
	}}})
}

func (s *survivor) commitAnchor() {
	record, err := proto.Marshal(&kvdpb.TxnRecord{Txn: txnID, Anchor: userKey("z"), Participants: anchorParticipants})
	require.NoError(s.t, err)
	s.write(right, command.Txn{Revision: 5, Effects: []mvcc.Effect{creation("z")}, Subs: []int64{4}, Record: record})
}

// newSaver returns a saver with unlimited disk space and no alarms.
func newSaver(t *testing.T, member uint64, c Cluster, r Replicas, alone bool) *Saver {
	saver, err := New(Config{
		Member: member, Dir: t.TempDir(), Cluster: c, Replicas: r, Logger: zap.NewNop(),
		Alone:      func() bool { return alone },
		SpareBytes: func() int64 { return math.MaxInt64 },
		Alarms:     func() []*etcdserverpb.AlarmMember { return nil },
	})
	require.NoError(t, err)
	return saver
}

func (s *survivor) save() (*File, error) {
	return newSaver(s.t, 1, s, s, true).Save(s.t.Context())
}

// saved saves a snapshot and lists its rows and leases.
func (s *survivor) saved() []string {
	f, err := s.save()
	require.NoError(s.t, err)
	return listFile(s.t, f)
}

// listFile lists the rows and leases of a snapshot, and closes it.
func listFile(t *testing.T, f *File) (rows []string) {
	var file bytes.Buffer
	require.NoError(t, f.WriteTo(t.Context(), &file))
	require.NoError(t, f.Close())
	path := filepath.Join(t.TempDir(), "db")
	require.NoError(t, os.WriteFile(path, file.Bytes(), 0o600))
	r, err := etcdfile.Open(path)
	require.NoError(t, err)
	require.NoError(t, r.Rows(t.Context(), func(rev etcdfile.Revision, kv *etcdfile.KeyValue) error {
		if len(kv.Key) > 0 {
			rows = append(rows, fmt.Sprintf("%v %s=%s %d %d %d", rev, kv.Key, kv.Value, kv.Create, kv.Version, kv.Lease))
		}
		return nil
	}))
	require.NoError(t, r.Leases(t.Context(), func(l etcdfile.Lease) error {
		rows = append(rows, fmt.Sprint("lease ", l.ID))
		return nil
	}))
	require.NoError(t, r.Close())
	return rows
}

// The snapshot contains the whole cross-shard transaction if both replicas have received their
// writes, and none of it otherwise. This must hold however far each replica has applied its log.
func TestSaveWithoutQuorumKeepsTransactionsAtomic(t *testing.T) {
	parallel := func(packed bool) func(*survivor) (l, r []func()) {
		return func(s *survivor) (l, r []func()) {
			log := func(id uint64) []func() {
				return []func(){func() { s.stage(id, packed) }, func() { s.decide(id, 5) }, func() { s.forget(id) }}
			}
			return log(left), log(right)
		}
	}
	for name, logs := range map[string]func(*survivor) (l, r []func()){
		"parallel commit":     parallel(false),
		"packed participants": parallel(true),
		"anchor commit": func(s *survivor) (l, r []func()) {
			return []func(){s.prepare, func() { s.decide(left, 5) }}, []func(){s.commitAnchor, func() { s.forget(right) }}
		},
	} {
		t.Run(name, func(t *testing.T) {
			after := func(i, j int) []string {
				s := newSurvivor(t)
				l, r := logs(s)
				for _, entry := range append(l[:i], r[:j]...) {
					entry()
				}
				return s.saved()
			}
			apart := func(i, j int) []string {
				a, b := newSurvivor(t), newSurvivor(t).stopApplying()
				l, _ := logs(a)
				_, r := logs(b)
				for _, entry := range append(l[:i], r[:j]...) {
					entry()
				}
				return listFile(t, connect(t, newSurvivor(t).only(), a.only(left), b.only(right)).mustSave())
			}
			l, r := logs(nil)
			none, whole := after(0, 0), after(len(l), len(r))
			require.Len(t, none, 2)
			require.Len(t, whole, 7)
			for i := range len(l) + 1 {
				for j := range len(r) + 1 {
					want := whole
					if i == 0 || j == 0 {
						want = none
					}
					require.Equal(t, want, after(i, j), "after %d left and %d right entries", i, j)
					require.Equal(t, want, apart(i, j), "after %d left and %d right entries on different members", i, j)
				}
			}
		})
	}
}

// The group has one participant, deletes keys in bulk, and writes another key twice.
func TestSaveWithoutQuorumExpandsStagedBulkDeletes(t *testing.T) {
	leased := mvcc.Effect{Key: userKey("d"), Value: []byte("v"), Version: 1, Lease: 7}
	for _, bulk := range []*mvcc.BulkDelete{{End: userKey("e"), Count: 3}, {End: userKey("e"), Count: 1, Lease: 7}} {
		batch := command.Batch{History: true, Txns: []command.Txn{
			{Revision: 4, Effects: []mvcc.Effect{creation("g")}, Subs: []int64{0}},
			{Revision: 5, Effects: []mvcc.Effect{{Key: userKey("b"), Tombstone: true, Bulk: bulk}, creation("f")}, Subs: []int64{0, bulk.Count}},
			{Revision: 6, Effects: []mvcc.Effect{{Key: userKey("g"), Value: []byte("w"), Create: 4, Version: 2}}, Subs: []int64{0}},
		}}
		staged, written := newSurvivor(t), newSurvivor(t)
		for _, s := range []*survivor{staged, written} {
			s.write(left, command.Txn{Revision: 3, Effects: []mvcc.Effect{leased}})
		}
		for _, txn := range batch.Txns {
			written.write(left, txn)
		}
		staged.step(left, &kvdpb.ShardTransactions{Prepares: []*kvdpb.Prepared{{
			Txn: txnID, Anchor: keyspace.Min(), Participants: []*kvdpb.KeySpan{{Start: keyspace.Min()}},
			Staged: &kvdpb.StagedWrites{FirstRevision: 4, LastRevision: 6, Batch: batch.Encode(), DeliverWithDecision: true},
		}}})
		want := written.saved()
		require.Len(t, want, 6+int(bulk.Count))
		require.Equal(t, want, staged.saved())
	}
}

func TestSaveWithoutQuorumOmitsAbortedTransactions(t *testing.T) {
	s := newSurvivor(t)
	s.write(right, command.Txn{Revision: 6, Effects: []mvcc.Effect{creation("x")}})
	want := s.saved()
	s.prepare()
	s.step(right, &kvdpb.ShardTransactions{Aborts: []*kvdpb.TxnRecord{{Txn: txnID, Anchor: userKey("z"), Participants: anchorParticipants}}})
	require.Equal(t, want, s.saved())
}

func TestSnapshotWithoutQuorumIncludesCommittedTxnsAfterRestart(t *testing.T) {
	s := newSurvivor(t)
	s.commitAnchor()
	s.ledger = &crossshard.Ledger{}
	require.Len(t, s.saved(), 2)
	s.prepare()
	require.Len(t, s.saved(), 7)
}

func TestSnapshotWithoutQuorumOmitsOnlyTheIncompleteTxn(t *testing.T) {
	s := newSurvivor(t)
	s.write(right, command.Txn{Revision: 3, Effects: []mvcc.Effect{creation("w")}})
	before := s.saved()
	s.commitAnchor()
	s.write(right, command.Txn{Revision: 6, Effects: []mvcc.Effect{creation("x")}})
	s.view.CompactRevision = 6
	f, err := s.save()
	require.NoError(t, err)
	require.Equal(t, [][]byte{userKey("z")}, f.Gaps.Reverted.Keys)
	rows := listFile(t, f)
	require.Equal(t, before, rows[:len(before)])
	require.Len(t, rows, len(before)+1)
	require.Contains(t, rows[len(before)], "x=v")

	// After --force-new-cluster, even an up-to-date replica can lack its writes of a cross-shard
	// transaction. The snapshot then keeps all rows.
	s.resolved = 6
	all := s.saved()
	require.Len(t, all, len(before)+2)

	// Compact the history before the incomplete transaction. The snapshot must keep all rows,
	// because this may be the only copy of the data.
	s.resolved = 0
	s.command(right, &kvdpb.ShardCommand{Command: &kvdpb.ShardCommand_Compact{Compact: &kvdpb.ShardCompact{Revision: 6}}})
	require.Equal(t, all, s.saved())
}

// With more members than replicas, a shard can lose quorum while the placement group keeps it.
func TestSnapshotUsesLocalReplicasIfOneShardLacksQuorum(t *testing.T) {
	s := newSurvivor(t)
	saver := newSaver(t, 1, s, s, false)
	synctest.Test(t, func(t *testing.T) {
		p, err := saver.pinAll(t.Context())
		require.NoError(t, err)
		require.True(t, p.alone)
		require.Len(t, p.sources, 2)
		p.close()

		s.quorum = true
		_, err = saver.pinAll(t.Context())
		require.ErrorContains(t, err, "could not read all shards")
	})
}

func TestSnapshotStopsAtSlowestReplicaIfOlderCommitsAreUnknown(t *testing.T) {
	record := &kvdpb.TxnRecord{Txn: txnID, Anchor: userKey("z"), Participants: anchorParticipants, Revision: 90}
	shards := []*shardTxns{{revision: 10}, {start: userKey("m"), revision: 99}}
	for dropped, whole := range map[int64]int64{10: 89, 50: 10} {
		_, found := auditTxns(shards, []crossshard.Commit{{Record: record, First: 90}}, dropped)
		require.Equal(t, whole, found.Whole())
	}
}

func TestSnapshotEndsBeforePartialTxnThatRestartedMembersHaveForgotten(t *testing.T) {
	// The right shard has last committed together with the left shard at the revision shared.
	for shared, want := range map[int64]string{0: "", 4: "", 7: crossshard.OmittedWrites.Label(4)} {
		s := newSurvivor(t)
		behind, ahead := &shardTxns{revision: 4}, &shardTxns{start: userKey("m"), revision: 9}
		behind.Partners = &kvdpb.TxnPartners{}
		ahead.Partners = &kvdpb.TxnPartners{Partners: []*kvdpb.TxnPartner{{Key: userKey("b"), Last: shared}}}
		v := &salvage{Saver: newSaver(t, 1, s, s, true), pinned: &pinned{}, exact: true}
		v.view, v.revision, v.requests = s.view, 9, make([]pinRequest, 2)
		for _, txns := range []*shardTxns{behind, ahead} {
			v.parts = append(v.parts, salvagedShard{shard: &kvdpb.Descriptor{}, from: survivingReplica{&kvdpb.SurvivingReplica{}, 1},
				source: &localSource{txns: txns}, txns: txns})
		}
		v.completeTxns(survivors{1: {ForgottenRevision: 9}})
		require.Equal(t, want, v.defect)
	}
}

func TestSaveWithoutQuorumReportsIncompleteDataInVersionString(t *testing.T) {
	s := newSurvivor(t)
	expect := func(want crossshard.SnapshotDefect, after int64) {
		t.Helper()
		f, err := s.save()
		require.NoError(t, err)
		require.NoError(t, f.Close())
		defect, revision := crossshard.ParseSnapshotDefect(f.Version())
		require.Equal(t, want, defect, f.Version())
		require.Equal(t, after, revision)
		require.Regexp(t, `^\d+\.\d+\.\d+[-a-z0-9]*\+one-member-without-majority$`, f.Version())
	}
	expect("", 0)
	s.commitAnchor()
	expect("", 0)
	s.write(right, command.Txn{Revision: 6, Effects: []mvcc.Effect{{Key: userKey("z"), Value: []byte("w"), Create: 5, Version: 2}}})
	expect(crossshard.OmittedWrites, 4)
	s.command(right, &kvdpb.ShardCommand{Command: &kvdpb.ShardCommand_Compact{Compact: &kvdpb.ShardCompact{Revision: 5}}})
	expect(crossshard.PartialTxn, 4)

	// After the replica recovers from a Raft snapshot, it no longer knows that the revision belongs
	// to a cross-shard transaction.
	s.forget(right)
	s.ledger = &crossshard.Ledger{}
	captured, err := s.replicas[right].PrepareSnapshot()
	require.NoError(t, err)
	var sent bytes.Buffer
	require.NoError(t, s.replicas[right].SaveSnapshot(captured, &sent, nil))
	require.NoError(t, s.replicas[right].RecoverFromSnapshot(&sent, nil))
	expect(crossshard.UncheckedTxns, 2)
	s.resolved = 6
	expect("", 0)
}
