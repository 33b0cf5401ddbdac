package forcenew

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/backup"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// logged returns a replica of a group with the voters 1 to 3. Its log has one term.
func logged(id, last, term uint64) *kvdpb.ReplicaSurvey {
	voters := []uint64{1, 2, 3}
	return &kvdpb.ReplicaSurvey{Replica: id, Last: last, Terms: map[uint64]uint64{0: term}, CurrentTerm: term, Voters: voters, CommittedVoters: voters}
}

func groupOf(all ...*kvdpb.ReplicaSurvey) *group {
	var replicas []*replica
	for _, r := range all {
		replicas = append(replicas, &replica{ReplicaSurvey: r, hasData: true})
	}
	return newGroup(replicas)
}

func TestBestReplicaHasTheHighestTermAndNoContradictedEntry(t *testing.T) {
	long, late := logged(1, 90, 2), logged(2, 50, 2)
	late.Terms[45] = 3
	g := groupOf(long, late)
	require.Same(t, late, g.best.ReplicaSurvey)
	require.True(t, g.quorum)

	// A lost leader of a later term has committed the entries of term 2.
	long.Commit = 48
	require.Same(t, long, groupOf(long, late).best.ReplicaSurvey)
}

func TestQuorumCountsOnlyHealthyVotersOfBothMemberships(t *testing.T) {
	corrupt, learner, changed := logged(2, 9, 1), logged(4, 9, 1), logged(1, 9, 1)
	corrupt.Problem, changed.Voters = "corrupt", []uint64{1}
	require.False(t, groupOf(logged(1, 5, 1), corrupt).quorum)
	require.False(t, groupOf(logged(1, 5, 1), learner).quorum)
	require.False(t, groupOf(changed).quorum)
	require.Same(t, corrupt, groupOf(corrupt).best.ReplicaSurvey)
}

// described returns a descriptor with replicas on the members 1 to 3. An empty key is open.
func described(id, generation uint64, start, end string) *kvdpb.Descriptor {
	d := &kvdpb.Descriptor{Shard: id, Generation: generation, Start: keyspace.User([]byte(start)), End: keyspace.Max()}
	if end != "" {
		d.End = keyspace.User([]byte(end))
	}
	for m := range uint64(3) {
		d.Replicas = append(d.Replicas, &kvdpb.Replica{Member: m + 1, Replica: m + 1})
	}
	return d
}

func TestPlanCoversEachKeyWithItsNewestData(t *testing.T) {
	whole, left, right := described(2, 1, "", ""), described(2, 2, "", "m"), described(3, 2, "m", "")
	type held struct{ span, child *kvdpb.Descriptor }
	for name, c := range map[string]struct {
		state []*kvdpb.Descriptor
		// members lists the replicas of each survivor.
		members [][]held
		want    []string
	}{
		"quorum everywhere": {
			[]*kvdpb.Descriptor{left, right}, [][]held{{{span: left}, {span: right}}, {{span: left}, {span: right}}},
			[]string{"INTACT shard 2 from 0", "INTACT shard 3 from 0"},
		},
		"one shard without quorum, one without a replica": {
			[]*kvdpb.Descriptor{left, right}, [][]held{{}, {{span: left}}},
			[]string{"STALE shard 4 from 2", "EMPTY shard 5 from 0"},
		},
		"the parent has missed the split": {
			[]*kvdpb.Descriptor{left, right}, [][]held{{{span: whole}, {span: right}}, {{span: right}}},
			[]string{"STALE shard 4 from 1", "INTACT shard 3 from 0"},
		},
		"only a replica that has missed the split has the child's keys": {
			[]*kvdpb.Descriptor{left, right}, [][]held{{{span: whole}}, {{span: left}}},
			[]string{"INTACT shard 2 from 0", "STALE shard 4 from 1"},
		},
		"only a replica that has not finished the split has the child's keys": {
			[]*kvdpb.Descriptor{left, right}, [][]held{{{left, right}}, {{span: left}}},
			[]string{"INTACT shard 2 from 0", "STALE shard 4 from 1"},
		},
		"only the parent has the child's keys": {
			[]*kvdpb.Descriptor{whole}, [][]held{{{left, right}}},
			[]string{"STALE shard 4 from 1", "STALE shard 5 from 1"},
		},
		"the state has missed the merge": {
			[]*kvdpb.Descriptor{left, right}, [][]held{{{span: described(2, 3, "", "")}, {span: right}}},
			[]string{"STALE shard 4 from 1"},
		},
	} {
		t.Run(name, func(t *testing.T) {
			state := &kvdpb.PlacementState{Initialized: true, ClusterId: 1, Level: 9, NextShard: 4, WindowEnd: 100, Shards: c.state}
			for m := range uint64(3) {
				state.Members = append(state.Members, &kvdpb.Member{Id: m + 1, Replica: m + 1, Votes: true})
			}
			var surveys []*kvdpb.SurveyResponse
			for i, replicas := range c.members {
				id := uint64(i + 1)
				s := &kvdpb.ClusterSurvey{Member: id, State: state, Placement: logged(id, 10*id, 4)}
				for _, h := range replicas {
					r := logged(id, 5+id, 1)
					r.Shard, r.Range, r.Child, r.Revision, r.HighestRevision = h.span.Shard, h.span, h.child, 150, 150
					s.Shards = append(s.Shards, r)
				}
				surveys = append(surveys, &kvdpb.SurveyResponse{Member: id, Clusters: []*kvdpb.ClusterSurvey{s}})
			}
			_, err := NewPlan(surveys, func(*kvdpb.Member) bool { return false })
			require.ErrorAs(t, err, new(*UnaccountedError))

			p, err := NewPlan(surveys, func(m *kvdpb.Member) bool { return m.Id > uint64(len(surveys)) })
			require.NoError(t, err)
			var got []string
			for _, piece := range p.clusters[0].pieces {
				got = append(got, fmt.Sprint(piece.Outcome, " shard ", piece.shard.Shard, " from ", piece.Source))
			}
			require.Equal(t, c.want, got)

			o := p.Order(1, 1)[0]
			require.Contains(t, o.State.Removed, uint64(3))
			require.Len(t, o.Voters, len(surveys))
			require.Equal(t, []uint64{uint64(10*len(surveys) + 1), 5}, []uint64{o.Index, o.Term})
			require.Equal(t, p.Needed(), o.State.CompactRevision > 150)
			require.Equal(t, p.Needed(), o.State.WindowEnd > backup.FixedBump)
			replaced := p.Needed() && c.want[0] != "INTACT shard 2 from 0"
			require.Equal(t, replaced, len(p.Order(uint64(len(surveys)), 1)[0].Keep)+len(o.Keep) > 0, "replaced stores are kept")

			require.False(t, p.Summary.Clusters[0].AbandonsStandby)
			state.Standby = &kvdpb.Standby{}
			p, err = NewPlan(surveys, func(m *kvdpb.Member) bool { return m.Id > uint64(len(surveys)) })
			require.NoError(t, err)
			require.Equal(t, p.Needed(), p.Summary.Clusters[0].AbandonsStandby)
		})
	}
}

func TestMembersWithoutAPrintableNameAreNamedByID(t *testing.T) {
	members := []*kvdpb.Member{{Id: 0xa, Name: "m1"}, {Id: 0xb}, {Id: 0xc, Name: "m3\x1b[31m\nm4"}}
	require.Equal(t, "m1,b,c", Names(members, ","))
}
