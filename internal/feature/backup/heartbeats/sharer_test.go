package heartbeats

import (
	"context"
	"errors"
	"io"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"github.com/kvd-io/kvd/backup/archive"
	"github.com/kvd-io/kvd/backup/archive/store"
	"github.com/kvd-io/kvd/backup/archive/store/storetest"
	"github.com/kvd-io/kvd/backup/archive/target"
)

const sharedTenantDir = "kvd-tenants/a-0000000000000001"

var line = archive.Timeline{Cluster: 9}

func heartbeatAfter(revision int64) archive.Log {
	return archive.Log{From: revision + 1, To: revision, Time: time.Now().UTC(), Size: 1}
}

// share runs a new HeartbeatSharer, as after a restart of its member, and returns a function that stores a
// heartbeat through it.
func share(t *testing.T, root store.Store) func(archive.Log) {
	s := NewHeartbeatSharer(func(context.Context, target.Target) (store.Store, error) { return root, nil },
		func() time.Duration { return 2 * oneDay }, zap.NewNop())
	go s.Run(t.Context())
	return func(l archive.Log) {
		stored := make(chan struct{})
		require.True(t, s.Share("s3://bucket", sharedTenantDir+"/"+line.Prefix()+l.Name(), []byte("x"), func() { close(stored) }))
		<-stored
		synctest.Wait()
	}
}

func TestSharedFilesOfEarlierRunsExpire(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		root := &storetest.Memory{}
		share(t, root)(heartbeatAfter(5))
		next := share(t, root)
		for _, want := range []int{2, 2, 2, 2, 1, 1} {
			next(heartbeatAfter(5))
			files := 0
			require.NoError(t, root.List(t.Context(), "", func(store.File) error { files++; return nil }))
			require.Equal(t, want, files, "on %s", time.Now())
			time.Sleep(oneDay)
		}
	})
}

func TestOnlyAHeartbeatAfterTheLastFileExtendsATimeline(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		root, heartbeat := &storetest.Memory{}, heartbeatAfter(5)
		share(t, root)(heartbeat)
		require.NoError(t, root.Put(t.Context(), prefixOf("0000000000000009", time.Now())+"-cut.json", strings.NewReader("{"), 1))
		shared, err := ReadSharedHeartbeats(t.Context(), root, line.Cluster)
		require.NoError(t, err)

		earlier, later := heartbeat.Time.Add(-time.Hour), heartbeat.Time.Add(time.Hour)
		for name, c := range map[string]struct {
			line archive.Timeline
			last archive.Log
			want time.Time
		}{
			"idle":                {line, archive.Log{From: 1, To: 5, Time: earlier}, heartbeat.Time},
			"a later file":        {line, archive.Log{From: 1, To: 5, Time: later}, later},
			"a file was lost":     {line, archive.Log{From: 1, To: 4, Time: earlier}, earlier},
			"a copy's revisions":  {line, archive.Log{From: 1, To: 6, Time: earlier}, earlier},
			"a different history": {archive.Timeline{Cluster: 9, Number: 1}, archive.Log{From: 1, To: 5, Time: earlier}, earlier},
		} {
			catalog := &archive.Catalog{Timeline: c.line, Logs: []archive.Log{c.last}}
			shared.Extend(t.Context(), sharedTenantDir, []*archive.Catalog{catalog}, root, sharedTenantDir+"/")
			require.Equal(t, c.want, catalog.Latest(), name)
		}

		r, err := shared.Extend(t.Context(), sharedTenantDir, nil, root, sharedTenantDir+"/").Get(t.Context(), sharedTenantDir+"/"+line.Prefix()+heartbeat.Name())
		require.NoError(t, err)
		content, err := io.ReadAll(r)
		require.NoError(t, errors.Join(err, r.Close()))
		require.Equal(t, "x", string(content))
	})
}
