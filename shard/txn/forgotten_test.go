package txn

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// Whether a commit is evicted by age or by count, the reported horizon must be at least its
// revision.
func TestRemovedCommitCacheReportsHighestEvictedRevision(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var f ForgottenCommits
		defer f.Close()
		id := func(revision int64) []byte { return fmt.Append(nil, revision) }
		lookup := func(revision int64) [2]int64 {
			found, horizon := f.lookup(id(revision))
			return [2]int64{found, horizon}
		}
		const last = 2*maxForgotten + 1
		for revision := int64(1); revision <= last; revision++ {
			f.Add(&kvdpb.TxnRecord{Txn: id(revision), Revision: revision})
		}
		require.Equal(t, [2]int64{0, maxForgotten}, lookup(maxForgotten))
		require.Equal(t, [2]int64{maxForgotten + 1, maxForgotten}, lookup(maxForgotten+1))

		<-time.After(forgottenAge + time.Second)
		require.Equal(t, [2]int64{last, last - 1}, lookup(last))

		<-time.After(forgottenAge)
		require.Equal(t, [2]int64{0, last}, lookup(last))
		require.Nil(t, f.timer, "an idle shard has no timer")
	})
}
