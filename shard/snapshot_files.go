package shard

import (
	"errors"
	"fmt"

	"github.com/kvd-io/kvd/internal/disk/transfer"
	"github.com/kvd-io/kvd/multiraft"
	"github.com/kvd-io/kvd/mvcc"
)

// Copies lets package multiraft copy the replica as files. It must be called after Open.
func (r *Replica) Copies() transfer.Store { return fileCopies{r.store.Load().Copies(), r} }

// fileCopies implements transfer.Store.
type fileCopies struct {
	transfer.Store
	r *Replica
}

func (c fileCopies) Stage(index, keep uint64) (*transfer.Staging, error) {
	staging, err := c.Store.Stage(index, keep)
	if errors.Is(err, mvcc.ErrCorrupt) {
		err = fmt.Errorf("%w: %w", multiraft.ErrBroken, err) // Install then fails in the same way
	}
	return staging, err
}

func (c fileCopies) Install(index uint64) error {
	return c.r.replaceState(func() error { return c.Store.Install(index) })
}
