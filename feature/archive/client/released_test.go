package client

import (
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/config/backuptarget"
	"github.com/kvd-io/kvd/feature/archive"
)

// testdata/level-5 was written by release fd0ff75f, with --tenants and encryption. Never regenerate
// it: it stands for the backups that users have. The cluster's history was:
//
//	tenant create gone; tenant create a --writes 500 --bytes 10MB; put k old in a; the backup starts
//	gone is purged; the host cluster and a set history-seconds
//	a gets the rate limit batch, a user and a lease; put k new in a
func TestRebuildRestoresBackupWrittenByEarlierRelease(t *testing.T) {
	dir, err := filepath.Abs("testdata/level-5")
	require.NoError(t, err)
	keys, err := backuptarget.ReadIdentities([]string{"testdata/level-5-test.key"}, nil)
	require.NoError(t, err)
	b, err := Open(t.Context(), backuptarget.Target{Directory: dir}, Selection{Keys: keys})
	require.NoError(t, err)
	require.NoError(t, Verifier{TempDir: t.TempDir(), Say: t.Logf, Verified: func(*archive.Verified) {}}.Backup(t.Context(), b))
	o, err := b.Overview(t.Context())
	require.NoError(t, err)
	require.Len(t, o.Parts, 3)
	require.NotEmpty(t, o.Complete)

	w := newWorld(t)
	r := Rebuild{Fleet: w.fleet(), Open: func(uint64) (*Backup, error) { return b, nil }, Say: w.say, TempDir: w.dir}
	require.NoError(t, r.Run(t.Context()), w.said)
	require.Len(t, w.clusters, 2)
	host, a := w.clusters[""], w.clusters["a"]
	require.Subset(t, host.settings, map[string]string{"history-seconds": "3600", tenantsSetting: "on"})
	require.NotEmpty(t, host.settings[keysSetting])
	require.Equal(t, []uint32{1, 2}, w.retired)
	require.Equal(t, []string{"new"}, a.values)
	require.Equal(t, map[string]string{"history-seconds": "86400"}, a.settings)
	require.EqualValues(t, 10, a.limits["batch"].GetWrites())
	require.EqualValues(t, 2, a.record.Port)
	require.EqualValues(t, 10_000_000, a.record.Limits.Bytes)

	tenant, err := b.Named(t.Context(), "a", r.At)
	require.NoError(t, err)
	p, data := &tenantPlan{}, summary{}
	p.wanted, _, err = tenant.Resolve(t.Context(), archive.Point{})
	require.NoError(t, err)
	require.NoError(t, r.withSnapshot(t.Context(), p, func(path string, _ archive.Restored) error { return data.read(t.Context(), path) }))
	require.Len(t, data.leases, 1)
	require.EqualValues(t, 2, data.authRevision, "one user was added")
}
