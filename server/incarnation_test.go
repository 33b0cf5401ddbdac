package server

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"github.com/kvd-io/kvd/config"
	"github.com/kvd-io/kvd/datadir"
)

// incarnation waits until a member has recorded its cluster's incarnation ID, and returns it.
func (c *testCluster) incarnation(t *testing.T, i int) datadir.ID {
	dir := c.members[i].host.Dir
	require.Eventually(t, func() bool { return dir.Identity().Incarnation != 0 }, time.Minute, 5*time.Millisecond)
	return dir.Identity().Incarnation
}

// Members boot without their volumes and form an empty cluster, which then meets a real directory.
func TestEmptyBootDoesNotOutdateTheRealDirectories(t *testing.T) {
	t.Parallel()
	original := newCluster(t, 2)
	defer original.stop(0, 1)
	original.start(t, 0, 1)
	id := original.incarnation(t, 0)
	require.Equal(t, id, original.incarnation(t, 1))
	_, err := original.client(t, 0).Put(t.Context(), "k", "v")
	require.NoError(t, err)
	original.stop(0, 1)

	empty := *original
	empty.dir, empty.members = t.TempDir(), make([]*Member, 2)
	defer empty.stop(0, 1)
	empty.start(t, 0, 1)
	empty.stop(0)
	empty.start(t, 0)
	require.NotEqual(t, id, empty.incarnation(t, 1))
	empty.stop(0)

	core, logs := observer.New(zap.WarnLevel)
	cfg := original.config(t, 0)
	cfg.Logger = zap.New(core)
	ctx, cancel := context.WithCancel(t.Context())
	var starting sync.WaitGroup
	starting.Go(func() {
		_, err := Start(ctx, cfg)
		assert.ErrorIs(t, err, context.Canceled, "the member keeps waiting for its own cluster")
	})
	assert.Eventually(t, func() bool {
		return logs.Filter(func(e observer.LoggedEntry) bool {
			return strings.Contains(fmt.Sprint(e.ContextMap()), "cluster incarnation mismatch")
		}).Len() > 0
	}, time.Minute, 5*time.Millisecond)
	cancel()
	starting.Wait()
	empty.stop(1)

	original.start(t, 0, 1)
	require.Equal(t, id, original.incarnation(t, 0))
	got, err := original.client(t, 0).Get(t.Context(), "k")
	require.NoError(t, err)
	require.Len(t, got.Kvs, 1)
}

func TestForcingASingleMemberWithoutBumpRenewsOnlyItsIncarnation(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 1)
	defer c.stop(0)
	c.start(t, 0)
	before := c.incarnation(t, 0)
	first, err := c.client(t, 0).Put(t.Context(), "k", "v")
	require.NoError(t, err)
	c.stop(0)
	c.startWith(t, func(cfg *config.Config) { cfg.ForceNewCluster, cfg.BumpRevision = true, 0 }, 0)
	require.NotEqual(t, before, c.incarnation(t, 0))
	require.Equal(t, []datadir.ID{before}, c.members[0].host.Dir.Identity().ForcedFrom)
	second, err := c.client(t, 0).Put(t.Context(), "k", "v")
	require.NoError(t, err)
	require.Equal(t, first.Header.ClusterId, second.Header.ClusterId)
	require.Equal(t, first.Header.Revision+1, second.Header.Revision)
}

func TestDataDirectoryCheckAgreesWithTheStart(t *testing.T) {
	t.Parallel()
	for problem, cause := range map[string]func(*config.Config) error{
		"belongs to member": func(cfg *config.Config) error {
			cfg.AdvertisePeerURLs[0].Host = "127.0.0.1:1"
			cfg.Name, cfg.InitialCluster = "other", "other=http://127.0.0.1:1"
			return nil
		},
		"start without --wal-dir": func(cfg *config.Config) error {
			cfg.WALDir = t.TempDir()
			return nil
		},
		"there is a raft log in": func(cfg *config.Config) error {
			cfg.DataDir, cfg.WALDir = t.TempDir(), filepath.Join(cfg.DataDir, "raft")
			return nil
		},
		"there is no": func(cfg *config.Config) error { return os.RemoveAll(filepath.Join(cfg.DataDir, "raft")) },
		"not the newest one": func(cfg *config.Config) error {
			return os.WriteFile(filepath.Join(cfg.DataDir, "runs.json"), []byte(`{"outlived": "an old image"}`), 0o600)
		},
		"has left its cluster": func(cfg *config.Config) error {
			dir, err := datadir.Open(cfg.DataDir)
			if err != nil {
				return err
			}
			defer dir.Close()
			return dir.Leave()
		},
	} {
		c := newCluster(t, 1)
		c.start(t, 0)
		assert.NoError(t, CheckDataDir(t.Context(), c.config(t, 0, "--name=renamed", "--initial-cluster-token=stale")))
		c.stop(0)
		cfg := c.config(t, 0)
		require.NoError(t, cause(cfg))
		require.ErrorContains(t, CheckDataDir(t.Context(), cfg), problem)
		_, err := Start(t.Context(), cfg)
		require.ErrorContains(t, err, problem)
	}
}
