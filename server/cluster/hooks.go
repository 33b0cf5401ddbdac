package cluster

import (
	"context"

	"github.com/kvd-io/kvd/internal/replication"
	"github.com/kvd-io/kvd/placement"
)

// hooks holds the callbacks through which the cluster's data path calls components that are built
// after it. The callbacks are registered before Start and before peers can connect, so they are
// read without a lock.
type hooks struct {
	// accepts reports whether a member is fit to take over the sequencer.
	accepts       func(ctx context.Context, member uint64) bool
	removal       func(ctx context.Context, member uint64) (*placement.Refusal, error)
	inSync        func(ctx context.Context, learner uint64) error
	space         func(ctx context.Context) *replication.Space
	disks         func(ctx context.Context, testWrite bool) map[uint64]bool
	beforeForget  []func(ctx context.Context, revision int64) error
	leasesChanged []func()
}

// CheckRemovalWith registers a function that checks whether the cluster still needs a member that
// is about to be removed. It must be called before Start.
func (c *Cluster) CheckRemovalWith(f func(ctx context.Context, member uint64) (*placement.Refusal, error)) {
	c.hooks.removal = f
}

// CheckPromotionWith registers a function that returns an error until a learner has received its
// data. It must be called before Start.
func (c *Cluster) CheckPromotionWith(f func(ctx context.Context, learner uint64) error) {
	c.hooks.inSync = f
}

// MeasureSpaceWith registers the implementation of placement.Config.Space. It must be called before
// Start.
func (c *Cluster) MeasureSpaceWith(f func(ctx context.Context) *replication.Space) { c.hooks.space = f }

// CheckDisksWith registers the implementation of placement.Config.CheckDisks. It must be called
// before Start.
func (c *Cluster) CheckDisksWith(f func(ctx context.Context, testWrite bool) map[uint64]bool) {
	c.hooks.disks = f
}

// BeforeForget registers f to run before a physical compaction discards the history below a
// revision. If f fails, the history is kept. Call BeforeForget before Start.
func (c *Cluster) BeforeForget(f func(ctx context.Context, revision int64) error) {
	c.hooks.beforeForget = append(c.hooks.beforeForget, f)
}

// OnLeasesChanged registers a function that runs after this member has granted or ended a lease. It
// must not block. Call OnLeasesChanged before Start.
func (c *Cluster) OnLeasesChanged(f func()) { c.hooks.leasesChanged = append(c.hooks.leasesChanged, f) }

func (h *hooks) acceptsSequencer(ctx context.Context, member uint64) bool {
	return h.accepts(ctx, member)
}

func (h *hooks) checkRemoval(ctx context.Context, member uint64) (*placement.Refusal, error) {
	return h.removal(ctx, member)
}

// LeasesChanged implements lease.Config.Observer.
func (h *hooks) LeasesChanged() {
	for _, f := range h.leasesChanged {
		f()
	}
}

// Forget discards the history below a compacted revision. It implements router.Config.Forget.
func (c *Cluster) Forget(ctx context.Context, revision int64) error {
	for _, f := range c.hooks.beforeForget {
		if err := f(ctx, revision); err != nil {
			return err
		}
	}
	return c.Placement.Forget(ctx, revision)
}
