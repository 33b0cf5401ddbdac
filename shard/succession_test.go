package shard

import (
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// An owner with a hung disk neither notices the election nor applies the next claim.
func TestOwnerStopsServingWhenToldOfLaterEpoch(t *testing.T) {
	type claim struct{ epoch, failed uint64 }
	claims := make(chan claim, 8)
	report := func(c *Config) { c.OnClaim = func(c *kvdpb.AnnouncedClaim) { claims <- claim{c.Epoch, c.Failed} } }
	seq, g := newFakeSequencer(), newFakeGroup(t)
	first, second := g.addNode(seq, report), g.addNode(seq, report)
	g.lead(first)
	until(t, "serving", first.replica.Serving)
	require.Equal(t, claim{epoch: 1}, <-claims)

	first.replica.Superseded(&kvdpb.AnnouncedClaim{Epoch: 1})
	require.True(t, first.replica.Serving())
	first.replica.driver.holdBack() // keeps it from claiming the shard again
	first.replica.Superseded(&kvdpb.AnnouncedClaim{Epoch: 2})
	require.ErrorAs(t, (<-call(first.replica, getReq("k"))).err, new(*NotOwnerError))

	g.lead(second)
	require.Equal(t, claim{epoch: 2, failed: first.replica.cfg.Member}, <-claims)
}

func TestOwnerWithHungDiskRespondsToItsWritesWhenToldOfNextEpoch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		claims := make(chan *kvdpb.AnnouncedClaim, 8)
		configure := func(c *Config) {
			c.OnClaim = func(claim *kvdpb.AnnouncedClaim) { claims <- claim }
			c.Limits.BatchWrites = 1 // a full batch does not wait for the previous one
		}
		seq, g := newFakeSequencer(), newFakeGroup(t)
		first, second := g.addNode(seq, configure), g.addNode(seq, configure)
		elect(t, seq, first)
		<-claims
		await(t, call(first.replica, putReq("committed", "old")))

		first.pause(true)
		withPrevious := putReq("committed", "new")
		withPrevious.Put.PrevKv = true
		committed := call(first.replica, withPrevious)
		synctest.Wait()
		first.isolate(true)
		lost := call(first.replica, putReq("lost", "v"))
		synctest.Wait()
		elect(t, seq, second)
		claim := <-claims

		// A claim of any later epoch says nothing about these writes.
		first.replica.Superseded(&kvdpb.AnnouncedClaim{Epoch: claim.Epoch + 1, Previous: &kvdpb.EndedEpoch{}})
		first.replica.Superseded(&kvdpb.AnnouncedClaim{Epoch: claim.Epoch})
		synctest.Wait()
		require.Empty(t, committed)
		require.Empty(t, lost)

		first.replica.Superseded(claim)
		require.Len(t, committed, 1)
		require.Len(t, lost, 1)
		reply := await(t, committed)
		require.Equal(t, "old", string(reply.Put.PrevKv.Value))
		require.ErrorAs(t, (<-lost).err, new(*NotOwnerError))
		stored := await(t, call(second.replica, getReq("committed"))).Range.Kvs[0]
		require.Equal(t, "new", string(stored.Value))
		require.Equal(t, stored.ModRevision, reply.Revision)
		require.Empty(t, await(t, call(second.replica, getReq("lost"))).Range.Kvs)

		// A repeated announcement, and the entries that apply later, cause no second response.
		first.replica.Superseded(claim)
		first.isolate(false)
		elect(t, seq, first)
		require.Equal(t, "new", string(await(t, call(first.replica, getReq("committed"))).Range.Kvs[0].Value))
		require.Empty(t, committed)
		require.Empty(t, lost)
	})
}
