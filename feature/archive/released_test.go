package archive

import (
	"fmt"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/backup/etcdfile"
	"github.com/kvd-io/kvd/config/backuptarget"
	"github.com/kvd-io/kvd/feature/archive/store"
)

// testdata/level-4 was written by release 7f02d42 for a cluster with two shards. Never regenerate
// it: it stands for the backups that users have. The cluster's history was:
//
//	2, 3  put a 1, put z 1; the backup starts
//	4, 5  put leased v with a lease, put a 2
//	      authentication is enabled, and the backup is encrypted from here on
//	6     one transaction: put a 3, del z
//	7     put b 1
func TestReadsBackupOfEarlierRelease(t *testing.T) {
	dir, err := filepath.Abs("testdata/level-4")
	require.NoError(t, err)
	s, err := store.Open(t.Context(), backuptarget.Target{Directory: dir})
	require.NoError(t, err)
	keys, err := backuptarget.ReadIdentities([]string{"testdata/level-4-test.key"}, nil)
	require.NoError(t, err)
	from := Place{Store: s, Keys: keys}
	lines, err := Timelines(t.Context(), s)
	require.NoError(t, err)
	require.Len(t, lines, 1)
	verified, err := Verify(t.Context(), from, lines[0], t.TempDir())
	require.NoError(t, err)
	require.Equal(t, []int64{3, 7}, []int64{verified.From, verified.To})

	const lease = "map[361767344641362880:900000]"
	for p, want := range map[Point]string{
		{Revision: 4}: "map[a:1 leased:v z:1] " + lease + " auth false, 0 users",
		{Time: time.Date(2026, 12, 26, 19, 52, 19, 0, time.UTC)}: "map[a:2 leased:v z:1] " + lease + " auth false, 0 users",
		{Revision: 6}: "map[a:3 leased:v] " + lease + " auth true, 1 users",
		{}:            "map[a:3 b:1 leased:v] " + lease + " auth true, 1 users",
	} {
		wanted, err := Resolve(t.Context(), from, lines, p)
		require.NoError(t, err)
		path := filepath.Join(t.TempDir(), "restored.db")
		_, err = Restore(t.Context(), Restoring{Wanted: wanted, Output: path})
		require.NoError(t, err)
		require.Equal(t, want, describeSnapshot(t, path), "%v", p)
	}
}

func describeSnapshot(t *testing.T, path string) string {
	r, err := etcdfile.Open(path)
	require.NoError(t, err)
	defer r.Close()
	keys, leases := map[string]string{}, map[int64]int64{}
	require.NoError(t, r.Rows(t.Context(), func(rev etcdfile.Revision, kv *etcdfile.KeyValue) error {
		keys[string(kv.Key)] = string(kv.Value)
		if rev.Tombstone {
			delete(keys, string(kv.Key))
		}
		return nil
	}))
	require.NoError(t, r.Leases(t.Context(), func(l etcdfile.Lease) error {
		leases[l.ID] = l.TTL
		return nil
	}))
	contents, err := r.Contents(t.Context())
	require.NoError(t, err)
	return fmt.Sprintf("%v %v auth %v, %d users", keys, leases, contents.Auth.Enabled, len(contents.Auth.Users))
}
