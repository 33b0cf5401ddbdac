package datadir

import (
	"errors"
	"os"

	"github.com/kvd-io/kvd/internal/disk/durable"
)

// Leave durably records that the member has left its cluster, and that other members have all its
// data.
func (d *Dir) Leave() error {
	d.raising.Lock()
	defer d.raising.Unlock()
	old := d.stamp.Load()
	if old == nil {
		return errors.New("the data directory belongs to no member")
	}
	s := *old
	s.Left = true
	return d.write(s)
}

// Renew removes the data of a member that has left its cluster, so that the directory can be
// reused. The identity file stays until the next member overwrites it. That makes the next member
// join a cluster instead of bootstrapping a new one.
func (d *Dir) Renew() error {
	if s := d.stamp.Load(); s == nil || !s.Left {
		return errors.New("the member of this data directory has not left its cluster")
	}
	for _, name := range own {
		if err := os.RemoveAll(d.Join(name)); err != nil {
			return err
		}
	}
	return durable.SyncDir(d.path)
}
