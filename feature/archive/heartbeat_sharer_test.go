package archive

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

	"github.com/kvd-io/kvd/config/backuptarget"
	"github.com/kvd-io/kvd/feature/archive/store"
	"github.com/kvd-io/kvd/feature/archive/storetest"
)

const sharedTenantDir = "kvd-tenants/a-0000000000000001"

var line = Timeline{Cluster: 9}

func heartbeatAfter(revision int64) Log {
	return Log{From: revision + 1, To: revision, Time: time.Now().UTC(), Size: 1}
}

// share runs a new HeartbeatSharer, as after a restart of its member, and returns a function that
// stores a heartbeat through it.
func share(t *testing.T, root store.Store) func(Log) {
	s := NewHeartbeatSharer(func(context.Context, backuptarget.Target) (store.Store, error) { return root, nil },
		func() time.Duration { return 2 * day }, zap.NewNop())
	go s.Run(t.Context())
	return func(l Log) {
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
			time.Sleep(day)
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
			line Timeline
			last Log
			want time.Time
		}{
			"idle":                {line, Log{From: 1, To: 5, Time: earlier}, heartbeat.Time},
			"a later file":        {line, Log{From: 1, To: 5, Time: later}, later},
			"a file was lost":     {line, Log{From: 1, To: 4, Time: earlier}, earlier},
			"a copy's revisions":  {line, Log{From: 1, To: 6, Time: earlier}, earlier},
			"a different history": {Timeline{Cluster: 9, Number: 1}, Log{From: 1, To: 5, Time: earlier}, earlier},
		} {
			catalog := &Catalog{Timeline: c.line, Logs: []Log{c.last}}
			shared.Extend(t.Context(), sharedTenantDir, []*Catalog{catalog}, root, sharedTenantDir+"/")
			require.Equal(t, c.want, catalog.Latest(), name)
		}

		r, err := shared.Extend(t.Context(), sharedTenantDir, nil, root, sharedTenantDir+"/").
			Get(t.Context(), sharedTenantDir+"/"+line.Prefix()+heartbeat.Name())
		require.NoError(t, err)
		content, err := io.ReadAll(r)
		require.NoError(t, errors.Join(err, r.Close()))
		require.Equal(t, "x", string(content))
	})
}
