package archiver

import (
	"context"
	"io"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/backup"
	"github.com/kvd-io/kvd/feature/archive/storetest"
	"github.com/kvd-io/kvd/internal/diskutil"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

func TestPreferEtcdCompressesOnlyWithoutSpace(t *testing.T) {
	for _, c := range []struct {
		format        string
		saveErr, want error
		compressed    bool
	}{
		{"prefer-etcd", nil, nil, false},
		{"prefer-etcd", diskutil.ErrNoSpace, nil, true},
		{"prefer-etcd", io.ErrClosedPipe, io.ErrClosedPipe, false},
		{"etcd", diskutil.ErrNoSpace, diskutil.ErrNoSpace, false},
	} {
		view, cfg := &clusterstate.View{}, newFake(t).config(&storetest.Memory{})
		view.Settings = &kvdpb.ClusterSettings{BackupFormat: &c.format}
		cfg.View = func() *clusterstate.View { return view }
		cfg.Save = func(context.Context) (*Snapshot, error) { return &Snapshot{}, c.saveErr }
		cfg.Scan = func(context.Context) (*backup.Scan, error) { return &backup.Scan{}, nil }
		f, err := New(cfg).snapshot(t.Context())
		require.Equal(t, c.want, err, c)
		require.Equal(t, c.compressed, f.scan != nil, c)
	}
}
