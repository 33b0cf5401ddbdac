package plan

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
)

// rows returns the database, which has the committed entries. A third of them write no row.
func (e *etcdState) rows() []uint64 {
	rows := slices.Clone(e.restored)
	for _, written := range e.log[1:e.commit] {
		if written.id%3 != 0 {
			rows = append(rows, written.id)
		}
	}
	if e.rotten != 0 {
		rows[e.rotten-1] += 1 << 32
	}
	return rows
}

func (e *etcdState) data() Data {
	skipped := etcdState{log: e.log, commit: max(e.unread, 1), restored: e.restored}
	var next uint64
	if e.commit < len(e.log) {
		next = uint64(e.commit) + 1
	}
	return Data{
		Applied: uint64(e.commit), Commit: uint64(e.commit), First: uint64(e.unread) + 1, NextWrite: next,
		Revision: int64(len(e.rows())), Unlogged: int64(max(e.rotten, len(skipped.rows()))),
	}
}

func (e *etcdState) digest(w Window) Digest {
	d := Digest{Window: w}
	for _, row := range e.rows()[:w.Revision] {
		d.Keys += row
	}
	for index := max(w.First, 2); index <= w.Last; index++ {
		d.Log += e.log[index-1].id
	}
	return d
}

func (e *etcdState) removed() (ids []uint64) {
	voters := e.voters()
	for _, earlier := range e.log[:e.commit] {
		for _, id := range earlier.config {
			if !slices.Contains(voters, id) && !slices.Contains(ids, id) {
				ids = append(ids, id)
			}
		}
	}
	return ids
}

func (m *machine) bytes() int64 { return 1 + int64(m.id%2) }

// corrupt changes a row on a stopped machine, unless another machine is corrupt.
func (w *world) corrupt(m *machine) {
	if !w.damaged && m.runs != runsKvd && len(m.log) > 0 && len(m.rows()) > 0 {
		m.kill()
		w.damaged, m.rotten = true, 1+w.rand.IntN(len(m.rows()))
	}
}

// runEtcd lets etcd work for a while, and lets all members catch up.
func (w *world) runEtcd() {
	for range w.rand.IntN(300) {
		w.work(w.pick(), false)
	}
	w.settleEtcd()
}

// eachCluster runs a test on many clusters with at least the given number of members.
func eachCluster(t *testing.T, size, spares int, test func(w *world, voters []uint64, seed uint64)) {
	for seed := *firstSeed; seed < *firstSeed+200; seed++ {
		w := newWorld(seed, spares, map[Action]int{})
		if voters := w.acknowledged[0].config; len(voters) >= size {
			w.runEtcd()
			test(w, voters, seed)
		}
	}
}

func TestMajorityReplacesACorruptMember(t *testing.T) {
	eachCluster(t, 2, 0, func(w *world, voters []uint64, seed uint64) {
		m := w.pick()
		w.corrupt(m)
		done, err := w.complete()
		require.NoError(t, err, "seed %d", seed)
		if len(voters) == 2 {
			require.Zero(t, w.actions[Fence], "seed %d", seed)
			require.NotZero(t, w.actions[Disagree], "seed %d", seed)
			return
		}
		require.True(t, done, "seed %d", seed)
		require.Equal(t, members([]uint64{m.id}), w.outliers, "seed %d", seed)
	})
}

func TestDirectoryFromBeforeARestoreNeverWins(t *testing.T) {
	eachCluster(t, 2, 0, func(w *world, voters []uint64, seed uint64) {
		outdated := w.pick()
		old := outdated.etcdState
		snapshot := old.rows()[:len(old.rows())-w.rand.IntN(3)]
		for _, m := range w.machines {
			m.etcdState, m.leads = etcdState{log: old.log[:1], commit: 1, restored: snapshot}, false
		}
		w.runEtcd()
		outdated.etcdState, w.damaged = old, true
		for _, m := range w.machines {
			m.unread = w.rand.IntN(m.commit)
		}
		done, err := w.complete()
		require.NoError(t, err, "seed %d", seed)
		if !done {
			require.Zero(t, w.actions[Fence], "seed %d", seed)
			require.NotZero(t, w.actions[Disagree], "seed %d", seed)
		}
		if len(w.outliers) > 0 {
			require.Equal(t, members([]uint64{outdated.id}), w.outliers, "seed %d", seed)
		}
	})
}

func TestMemberFindsTheReplacementsOfAllOthers(t *testing.T) {
	eachCluster(t, 3, 4, func(w *world, voters []uint64, seed uint64) {
		absent, config := w.machine(voters[0]), voters
		absent.kill()
		change := func(to []uint64) {
			leader := w.machine(config[len(config)-1])
			for !leader.leads {
				w.campaign(leader)
			}
			config = to
			w.propose(leader, config)
			for range 3 {
				w.replicate(leader, 1)
			}
		}
		for i, id := range voters[1:] {
			change(append(slices.Clone(config), uint64(len(voters)+i+1)))
			change(slices.DeleteFunc(slices.Clone(config), func(o uint64) bool { return o == id }))
			w.machine(id).kill()
		}
		for _, id := range config {
			m := w.machine(id)
			m.unread = m.commit - 1
			m.startKvd()
		}
		done, err := w.finish()
		require.NoError(t, err, "seed %d", seed)
		require.True(t, done, "seed %d", seed)
	})
}

// compared returns the reports of members that have compared their equal data.
func compared(size int) Round {
	round, voters := Round{Reports: map[uint64]*Report{}}, members([]uint64{1, 2, 3, 4, 5}[:size])
	for _, m := range voters {
		r := &Report{Member: m.ID, Members: voters, Voters: voters, Digests: map[uint64]Digest{}}
		for _, o := range voters {
			r.Digests[o.ID] = Digest{Log: 1}
		}
		round.Reports[m.ID] = r
	}
	return round
}

func TestVoteOnLeasesUsersAndPasswords(t *testing.T) {
	for name, c := range map[string]struct {
		part    string
		sums    []uint64
		changed uint64
		// source is 0 if the members disagree.
		source uint64
	}{
		"two members":                {Users, []uint64{1, 2}, 0, 0},
		"one of three":               {Leases + "/7", []uint64{1, 1, 2}, 0, 2},
		"all of three":               {Users, []uint64{1, 2, 3}, 0, 0},
		"one of four":                {Users, []uint64{1, 1, 1, 2}, 0, 3},
		"two of four":                {Users, []uint64{1, 1, 2, 2}, 0, 0},
		"two of five":                {Users, []uint64{1, 1, 1, 2, 2}, 0, 3},
		"changed by a pending entry": {Users, []uint64{1, 2}, 1, 2},
		"one password":               {Passwords, []uint64{1, 1, 2}, 0, 2},
		"passwords of etcd 3.4":      {Passwords, []uint64{1, 2, 3}, 0, 3},
	} {
		t.Run(name, func(t *testing.T) {
			round := compared(len(c.sums))
			for id, r := range round.Reports {
				r.Data.Parts = map[string]Part{c.part: {c.sums[id-1], c.changed}}
			}
			d := Decide(round.Reports[1], round)
			if c.source == 0 {
				require.Equal(t, Disagree, d.Action)
				return
			}
			require.Equal(t, Fence, d.Action)
			require.Equal(t, c.source, d.Source.Member)
		})
	}
}

func TestNoMemberFencesBeforeAllHaveSpaceForTheSourcesFile(t *testing.T) {
	round := compared(2)
	small, large := round.Reports[1], round.Reports[2]
	small.Bytes, small.SpaceFor, large.Bytes, large.SpaceFor = 10, 10, 100, 100
	require.Same(t, small, Decide(large, round).Source)
	large.LastIndex++
	require.Equal(t, Wait, Decide(large, round).Action)
	require.Equal(t, CheckSpace, Decide(small, round).Action)
	small.SpaceFor = 100
	require.Equal(t, Fence, Decide(large, round).Action)
}

func TestRemovalCountsIfAnyMemberKnowsThatItIsCommitted(t *testing.T) {
	round := compared(2)
	unaware := round.Reports[2]
	unaware.Voters = members([]uint64{1, 2, 3})
	require.Equal(t, members([]uint64{3}), Decide(unaware, round).Missing)
	round.Reports[1].Removed = []uint64{3}
	require.Equal(t, Fence, Decide(unaware, round).Action)
}

func TestMemberWithADoubtfulIndexIsNotTheSource(t *testing.T) {
	intact := Data{Applied: 21, Commit: 22, Revision: 9, NextWrite: 22}
	low, high := Data{Applied: 17, Commit: 22, Revision: 9, NextWrite: 18}, Data{Applied: 53, Commit: 53, Revision: 9}
	for name, c := range map[string]struct {
		// The last member has the longest log.
		data   []Data
		source uint64
	}{
		"too low":               {[]Data{intact, intact, low}, 2},
		"too high":              {[]Data{intact, intact, high}, 2},
		"on another member":     {[]Data{intact, low, intact}, 3},
		"no write in between":   {[]Data{intact, intact, {Applied: 17, Commit: 22, Revision: 9, NextWrite: 22}}, 3},
		"behind":                {[]Data{intact, intact, {Applied: 17, Commit: 22, Revision: 5, NextWrite: 18}}, 3},
		"no majority, no error": {[]Data{intact, low}, 2},
	} {
		t.Run(name, func(t *testing.T) {
			round := compared(len(c.data))
			for id, r := range round.Reports {
				r.Data, r.LastIndex = c.data[id-1], max(22+id, c.data[id-1].Applied)
			}
			d := decideCompared(round)
			require.Equal(t, Fence, d.Action)
			require.Equal(t, c.source, d.Source.Member)
			require.Empty(t, d.Outliers)
		})
	}
}

// decideCompared returns the first member's decision, once all digests cover the right windows.
func decideCompared(round Round) Decision {
	for _, r := range round.Reports {
		for id, o := range round.Reports {
			r.Digests[id] = Digest{Window: r.Data.window(&o.Data), Log: 1}
		}
	}
	return Decide(round.Reports[1], round)
}

func TestLogVouchesForACompactionThatOtherMembersLack(t *testing.T) {
	for logged, source := range map[bool]uint64{true: 3, false: 2} {
		round := compared(3)
		round.Reports[3].Data = Data{Applied: 1, Compacted: 20, CompactionLogged: logged, Parts: map[string]Part{Compaction: {20, 1}}}
		require.Equal(t, source, decideCompared(round).Source.Member)
	}
}
