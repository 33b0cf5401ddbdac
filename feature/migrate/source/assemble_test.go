package source

import (
	"fmt"
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
)

// history returns the events of random revisions, some of which are very large.
func history(random *rand.Rand) (events []*mvccpb.Event) {
	for revision := int64(2); revision < 30; revision++ {
		count := 1
		if random.IntN(3) == 0 {
			count = 1 + random.IntN(40)
		}
		for i := range count {
			events = append(events, &mvccpb.Event{Kv: &mvccpb.KeyValue{Key: fmt.Appendf(nil, "k%d", i), ModRevision: revision}})
		}
	}
	return events
}

// Each event is delivered once, with correct revision boundaries, however the events are split into
// fragments and streams.
func TestWatchEventsAreDeliveredOnceWhenStreamsBreak(t *testing.T) {
	for seed := range uint64(300) {
		random := rand.New(rand.NewPCG(seed, 1))
		all := history(random)
		place := &assembler{reached: 1, limit: 60}
		var got []*mvccpb.Event
		open := int64(0)
		for place.reached < all[len(all)-1].Kv.ModRevision {
			place.resume()
			at := 0
			for all[at].Kv.ModRevision <= place.reached {
				at++
			}
			for at < len(all) && random.IntN(12) > 0 {
				until := min(len(all), at+1+random.IntN(25))
				fragment := until < len(all) && all[until].Kv.ModRevision == all[until-1].Kv.ModRevision || random.IntN(2) == 0
				if until == len(all) {
					fragment = false
				}
				batch, err := place.take(&etcdserverpb.WatchResponse{Events: all[at:until], Fragment: fragment}, true)
				require.NoError(t, err, "seed %d", seed)
				at = until
				if batch == nil {
					continue
				}
				for _, revision := range batch.Revisions {
					require.Equal(t, open == 0, revision.Begins, "seed %d", seed)
					require.NotEmpty(t, revision.Events)
					require.True(t, open == 0 || open == revision.Number)
					open = revision.Number
					if revision.Ends {
						open = 0
					}
					got = append(got, revision.Events...)
				}
				require.Equal(t, place.reached, batch.Reached)
			}
		}
		require.Zero(t, open)
		require.Equal(t, len(all), len(got), "seed %d", seed)
		for i := range all {
			require.Same(t, all[i], got[i], "seed %d", seed)
		}
	}
}

func TestEventsResentInDifferentOrderAfterReconnectAreRejected(t *testing.T) {
	event := func(key string) *mvccpb.Event {
		return &mvccpb.Event{Kv: &mvccpb.KeyValue{Key: []byte(key), ModRevision: 5}}
	}
	place := &assembler{reached: 4, limit: 1}
	batch, err := place.take(&etcdserverpb.WatchResponse{Events: []*mvccpb.Event{event("a"), event("b"), event("c")}, Fragment: true}, true)
	require.NoError(t, err)
	require.Len(t, batch.Revisions, 2)
	require.EqualValues(t, 4, batch.Reached)
	place.resume()
	_, err = place.take(&etcdserverpb.WatchResponse{Events: []*mvccpb.Event{event("b"), event("a"), event("c")}}, true)
	require.ErrorIs(t, err, errOrder)
}

// A progress notification advances the reached revision only if the source guarantees that it comes
// after all earlier events.
func TestProgressNotificationIsIgnoredIfItMayOvertakeWatchEvents(t *testing.T) {
	place := &assembler{reached: 4, limit: 1}
	progress := &etcdserverpb.WatchResponse{Header: &etcdserverpb.ResponseHeader{Revision: 9}, WatchId: -1}
	batch, err := place.take(progress, false)
	require.NoError(t, err)
	require.EqualValues(t, 4, batch.Reached)
	batch, err = place.take(progress, true)
	require.NoError(t, err)
	require.EqualValues(t, 9, batch.Reached)
	_, err = place.take(&etcdserverpb.WatchResponse{Canceled: true, CompactRevision: 20}, true)
	var compacted *CompactedError
	require.ErrorAs(t, err, &compacted)
	require.Equal(t, CompactedError{Needed: 10, Compacted: 20}, *compacted)
}

func TestDetectsEtcdVersionsWithReliableProgressNotifications(t *testing.T) {
	for version, want := range map[string]bool{
		"3.7.3": true, "3.6.0": true, "3.5.8": true, "3.5.7": false, "3.4.25": true, "3.4.24": false, "3.3.27": false, "": false, "x": false,
		"3.6.0-rc.1": true,
	} {
		require.Equal(t, want, exactSince(version), version)
	}
}
