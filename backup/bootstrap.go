package backup

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/internal/diskutil"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

const (
	bootstrapFileName = "birth.pb"
	// maxBootstrapFileBytes is the maximum size of the bootstrap file, which holds descriptors,
	// users and roles.
	maxBootstrapFileBytes = 512 << 20
)

// Bootstrap is the bootstrap state of a restored cluster.
type Bootstrap struct {
	Cluster *clusterstate.Cluster
	// SeparateWAL is set if the member must be started with --wal-dir.
	SeparateWAL bool
}

// ReadBootstrap reads the bootstrap state that a restore wrote to a data directory. It returns nil
// if the directory was not created by a restore.
func ReadBootstrap(dir string) (*Bootstrap, error) {
	path := filepath.Join(dir, bootstrapFileName)
	info, err := os.Stat(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err == nil && info.Size() > maxBootstrapFileBytes {
		err = fmt.Errorf("%d bytes", info.Size())
	}
	var b []byte
	if err == nil {
		b, err = os.ReadFile(path)
	}
	m := &kvdpb.Birth{}
	if err == nil {
		err = proto.Unmarshal(b, m)
	}
	if err == nil && (m.ClusterId == 0 || m.ClusterId != m.Init.GetClusterId()) {
		err = errors.New("it does not specify a cluster")
	}
	if err != nil {
		return nil, fmt.Errorf("read the restored cluster's bootstrap file: %s: %w", path, err)
	}
	return &Bootstrap{
		Cluster:     &clusterstate.Cluster{ID: m.ClusterId, Members: m.Init.Members, Init: m.Init},
		SeparateWAL: m.SeparateWal,
	}, nil
}

func writeBootstrapFile(dir string, c *clusterstate.Cluster, separateWAL bool) error {
	b, err := proto.MarshalOptions{Deterministic: true}.Marshal(&kvdpb.Birth{ClusterId: c.ID, Init: c.Init, SeparateWal: separateWAL})
	if err != nil {
		return fmt.Errorf("encode the cluster's bootstrap file: %w", err)
	}
	if err := diskutil.WriteAtomically(filepath.Join(dir, bootstrapFileName), b); err != nil {
		return fmt.Errorf("write the cluster's bootstrap file: %w", err)
	}
	return nil
}
