package pipeline

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

// In each case, a round of 40 writes has committed, and 40 others arrived meanwhile. The round's
// clients then return one by one. Three quarters of all clients are there once 20 have returned.
func TestRoundLingersForReturningClientsOnlyIfThatSavesScarceCPU(t *testing.T) {
	const ms = time.Millisecond
	for name, c := range map[string]struct {
		entries           int
		commit, gap, want time.Duration
		idle, crossShard  bool
	}{
		"clients return":          {entries: 8, commit: 4 * ms, gap: ms / 10, want: 2 * ms},
		"clients do not return":   {entries: 8, commit: 2 * ms, gap: time.Second, want: 4 * ms},
		"commits are slow":        {entries: 8, commit: time.Second, gap: time.Second, want: maxLinger},
		"CPU is available":        {entries: 8, commit: 4 * ms, gap: ms / 10, idle: true},
		"entries are large":       {entries: 2, commit: 4 * ms, gap: ms / 10},
		"cross-shard commits run": {entries: 8, commit: 4 * ms, gap: ms / 10, crossShard: true},
	} {
		synctest.Test(t, func(t *testing.T) {
			committer := &GroupCommitter{}
			committer.mu.waiting = []*Pipeline{New(Env{ShortOfCPU: func() bool { return !c.idle }})}
			committer.noteRoundSize(40, c.entries)
			committer.arrive(40)
			committer.committed(c.commit)
			if c.crossShard {
				committer.extendDelay(7)
			}
			returned := make(chan struct{})
			go func() {
				defer close(returned)
				for range 40 {
					<-time.After(c.gap)
					committer.arrive(1)
				}
			}()
			began := time.Now()
			committer.linger()
			require.Equal(t, c.want, time.Since(began), name)
			<-returned
		})
	}
}

// A client that returns early belongs to the previous round. Counting it as another client would
// make the round wait for more clients than there are.
func TestRoundDoesNotLingerIfAllClientsHaveReturned(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		committer := &GroupCommitter{}
		committer.mu.waiting = []*Pipeline{New(Env{ShortOfCPU: func() bool { return true }})}
		committer.noteRoundSize(40, 8)
		committer.committed(time.Millisecond)
		committer.arrive(40)
		committer.committed(time.Millisecond)
		began := time.Now()
		committer.linger()
		require.Zero(t, time.Since(began))
	})
}
