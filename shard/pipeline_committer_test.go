package shard

import (
	"errors"
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/shard/ownership"
)

// multiShardMember is a member that owns several shards, with fake Raft groups and a fake
// sequencer.
func multiShardMember(t *testing.T, shards int) (*fakeSequencer, []*fakeGroup, []*Replica) {
	seq, workers := newFakeSequencer(), NewWorkers(4)
	var groups []*fakeGroup
	var replicas []*Replica
	for range shards {
		g := newFakeGroup(t)
		n := g.addNode(seq, func(c *Config) { c.Workers = workers })
		g.lead(n)
		until(t, "serving", n.replica.Serving)
		groups, replicas = append(groups, g), append(replicas, n.replica)
	}
	return seq, groups, replicas
}

// hold blocks sequencer requests until release is called.
func (s *fakeSequencer) hold() (release func()) {
	held := make(chan struct{})
	s.set(func() { s.mu.held, s.mu.asked = held, 0 })
	return func() {
		s.set(func() { s.mu.held = nil })
		close(held)
	}
}

func (s *fakeSequencer) questions() (n int) {
	s.set(func() { n = s.mu.asked })
	return n
}

// The writes of all shards that arrive during one sequencer request share the next request.
func TestGroupCommitUsesOneSequencerRequestForManyShards(t *testing.T) {
	seq, _, replicas := multiShardMember(t, 5)
	release := seq.hold()
	first := call(replicas[0], putReq("a", "0"))
	until(t, "the first one asks", func() bool { return seq.questions() == 1 })
	var rest []<-chan answer
	for i, r := range replicas[1:] {
		for j := range i + 1 {
			rest = append(rest, call(r, putReq(fmt.Sprint(j), "1")))
		}
	}
	release()
	a := <-first
	require.NoError(t, a.err)
	seen := map[int64]bool{a.reply.Revision: true}
	for _, ch := range rest {
		a := <-ch
		require.NoError(t, a.err)
		require.False(t, seen[a.reply.Revision], "revision %d twice", a.reply.Revision)
		seen[a.reply.Revision] = true
	}
	for r := int64(2); r < int64(len(seen)+2); r++ {
		require.True(t, seen[r], "revision %d was skipped", r)
	}
	require.Equal(t, 2, seq.questions())
}

// A shard that loses its owner during a sequencer request neither delays the other shards nor waits
// for them.
func TestGroupCommitContinuesWhenOneShardLosesItsOwner(t *testing.T) {
	seq, groups, replicas := multiShardMember(t, 3)
	release := seq.hold()
	first := call(replicas[0], putReq("a", "0"))
	until(t, "the first one asks", func() bool { return seq.questions() == 1 })
	lost, kept := call(replicas[1], putReq("a", "1")), call(replicas[2], putReq("a", "2"))
	release()
	require.NoError(t, (<-first).err)
	require.NoError(t, (<-lost).err)
	require.NoError(t, (<-kept).err)

	release = seq.hold()
	first = call(replicas[0], putReq("a", "0"))
	until(t, "the first one asks", func() bool { return seq.questions() == 1 })
	lost, kept = call(replicas[1], putReq("a", "1")), call(replicas[2], putReq("a", "2"))
	groups[0].lead(nil)
	var notOwner *NotOwnerError
	require.ErrorAs(t, (<-first).err, &notOwner, "its question was its own")
	until(t, "the other two ask", func() bool { return seq.questions() == 2 })
	groups[1].lead(nil)
	require.ErrorAs(t, (<-lost).err, &notOwner, "though the sequencer says nothing")
	until(t, "the last one asks again", func() bool { return seq.questions() == 3 })
	release()
	require.NoError(t, (<-kept).err)
}

// Writes with an outdated auth version do not fail the sequencer request of other writes.
func TestGroupCommitFailsOnlyWritesWithOutdatedAuthVersion(t *testing.T) {
	seq, _, replicas := multiShardMember(t, 3)
	seq.set(func() { seq.mu.auth = 5 })
	release := seq.hold()
	under := func(version uint64) *Request {
		r := putReq("a", "b")
		r.Auth = version
		return r
	}
	first := call(replicas[0], under(5))
	until(t, "the first one asks", func() bool { return seq.questions() == 1 })
	old, current := call(replicas[1], under(4)), call(replicas[2], under(5))
	release()
	require.NoError(t, (<-first).err)
	require.True(t, errors.Is((<-old).err, ownership.ErrOldAuth))
	require.NoError(t, (<-current).err)
}
