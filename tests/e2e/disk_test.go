package e2e

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"golang.org/x/sys/unix"

	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/testcluster"
)

// fillDisk appends to a file until its disk is full.
func fillDisk(t *testing.T, file string) {
	t.Helper()
	f, err := os.OpenFile(file, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	require.NoError(t, err)
	defer f.Close()
	for size := 1 << 20; size >= 512; size /= 2 {
		for err = nil; err == nil; _, err = f.Write(make([]byte, size)) {
		}
		if !errors.Is(err, unix.ENOSPC) {
			t.Fatal(err)
		}
	}
}

// TestMemberSurvivesFullDiskAndResumesWrites fills the disk from outside. The member must survive,
// restart, serve reads and deletes, and accept writes again automatically once there is disk space.
func TestMemberSurvivesFullDiskAndResumesWrites(t *testing.T) {
	onlyKvd(t)
	disk := t.TempDir()
	if err := unix.Mount("tmpfs", disk, "tmpfs", 0, "size=256m"); err != nil {
		t.Skipf("no file system can be mounted here: %v", err)
	}
	t.Cleanup(func() {
		assert.NoError(t, unix.Unmount(disk, 0))
	})
	data, filler := filepath.Join(disk, "data"), filepath.Join(disk, "filler")
	c := testcluster.Start(t, cluster.Options{Args: []string{"--data-dir", data}})
	m := c.Members[0]
	cli, err := c.Client()
	require.NoError(t, err)
	t.Cleanup(func() { cli.Close() })
	ballast := func(ctx context.Context) error {
		if st, err := os.Stat(filepath.Join(data, "ballast")); err != nil || st.Size() != 8<<20 {
			return fmt.Errorf("the ballast is not whole: %v, %v", st, err)
		}
		return nil
	}
	testcluster.Eventually(t, ballast)
	for i := range 100 {
		_, err := cli.Put(testcluster.Context(t), fmt.Sprint("key", i), string(make([]byte, 10_000)))
		require.NoError(t, err)
	}

	fillDisk(t, filler)
	testcluster.Eventually(t, func(ctx context.Context) error {
		if _, err := cli.Put(ctx, "key", "value"); err == nil {
			return errors.New("writes go on")
		}
		return nil
	})
	if !m.Running() {
		t.Fatal("the member did not outlive a full disk")
	}
	require.NoError(t, m.Kill())
	fillDisk(t, filler)
	require.NoError(t, m.Start())
	testcluster.Eventually(t, func(ctx context.Context) error {
		got, err := cli.Get(ctx, "key", clientv3.WithPrefix(), clientv3.WithCountOnly())
		if err == nil && got.Count < 100 {
			t.Fatalf("%d of 100 keys are left", got.Count)
		}
		return err
	})
	if _, err := cli.Delete(testcluster.Context(t), "key1", clientv3.WithPrefix()); err != nil {
		t.Errorf("a delete on a full disk: %v", err)
	}

	require.NoError(t, os.Remove(filler))
	testcluster.Eventually(t, func(ctx context.Context) error {
		_, err := cli.Put(ctx, "key", "value")
		return err
	})
	testcluster.Eventually(t, ballast)
	if !m.Running() {
		t.Error("the member has ended")
	}
}
