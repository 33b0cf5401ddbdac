package standby

import (
	"context"
	"errors"
	"fmt"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/cmd/internal/migrate/fence"
	"github.com/kvd-io/kvd/cmd/internal/migrate/source"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

const (
	// near is how many revisions the standby may lack when the source's writes are stopped.
	near         = 2000
	pollInterval = 50 * time.Millisecond
)

// ErrNotSwitched means that the standby did not take the source's place, which takes writes again.
var ErrNotSwitched = errors.New("the cutover was aborted, and the source takes writes again")

// ErrClosed means that neither cluster accepts writes: the source is fenced and the standby is not
// open. Abort lifts the fence, and another Switch resumes the cutover.
var ErrClosed = errors.New("the source's writes are stopped, and the standby does not accept writes yet")

// Step is what a switch does.
type Step string

// The steps, in their order. Clients notice what follows Stopping.
const (
	Approaching Step = "approaching"
	Comparing   Step = "comparing"
	Stopping    Step = "stopping"
	Finishing   Step = "finishing"
	Opening     Step = "opening"
)

// Turn configures a cutover.
type Turn struct {
	// Client is connected to the source.
	Client *clientv3.Client
	// MaxPause is how long writes may be stopped at most. Where the source is kvd the time that its
	// requests take to end comes on top (fence.Settling).
	MaxPause time.Duration
	// Uncompared leaves out the comparison of all keys, of which clients notice nothing.
	Uncompared bool
	// OnStep is called when a step begins, and OnCompared with the comparison's progress. Both may
	// be nil.
	OnStep     func(Step)
	OnCompared func(Compared)
}

func (t *Turn) step(s Step) {
	if t.OnStep != nil {
		t.OnStep(s)
	}
}

// Turned is the result of a cutover.
type Turned struct {
	// Revision is its last one.
	Revision int64
	// Pause is how long writes were blocked.
	Pause time.Duration
}

// Switch cuts over from the source to the standby.
//
//  1. The replicator takes over the standby and waits until it has nearly caught up. All keys of
//     both sides are compared.
//  2. The source's writes are stopped (package fence). From here on there is a pause for clients.
//  3. What was written last, and what became of leases and users, is brought over. Both sides are
//     compared by the number of their keys, and what the last revisions did key by key.
//  4. The standby is opened: the point of no return.
//
// If anything fails before that, the source accepts writes again. Afterward it never does, so no
// client keeps writing there unnoticed. An interrupted Switch resumes when it is called again.
func (c *Replicator) Switch(ctx context.Context, turn Turn) (*Turned, error) {
	run, stop := context.WithCancel(ctx)
	defer stop()
	running := make(chan error, 1)
	go func() { running <- c.Run(run) }()
	turn.step(Approaching)
	if err := c.approach(ctx, running); err != nil {
		return nil, err
	}
	if !turn.Uncompared {
		turn.step(Comparing)
		if err := c.compare(ctx, running, turn.OnCompared); err != nil {
			return nil, err
		}
	}
	delay := turn.MaxPause
	kvd, err := fence.IsKvd(ctx, turn.Client)
	if err != nil {
		return nil, err
	}
	if kvd {
		delay += fence.Settling
	}
	short, cancel := context.WithTimeoutCause(ctx, delay, fmt.Errorf("the pause exceeded %v", delay))
	defer cancel()
	turn.step(Stopping)
	began := time.Now()
	held, err := fence.Hold(short, turn.Client)
	closed := time.Now()
	if err == nil {
		turn.step(Finishing)
		err = c.await(short, running, func(now *kvdpb.StandbyStatus) bool { return now.Reached >= held.Revision })
	}
	if err == nil {
		stop()
		<-running
		err = c.finish(short, &turn, held.Revision, closed.Add(fence.Notice))
	}
	if err != nil {
		if cause := context.Cause(short); cause != nil {
			err = cause
		}
		revision, err := c.giveUp(ctx, turn.Client, err)
		if err != nil {
			return nil, err
		}
		return &Turned{Revision: revision, Pause: time.Since(began)}, nil
	}
	return &Turned{Revision: held.Revision, Pause: time.Since(began)}, nil
}

// approach returns when the standby is close behind the source and has its users.
func (c *Replicator) approach(ctx context.Context, running <-chan error) error {
	var reached int64
	return c.await(ctx, running, func(now *kvdpb.StandbyStatus) bool {
		if now.Reached < reached-near || reached == 0 {
			revision, err := c.cfg.Source.Revision(ctx)
			if err != nil {
				return false
			}
			reached = revision
		}
		_, known := c.usersAt()
		return !now.Copying && now.Standby.GetSession() == c.feeding() && known && now.Reached >= reached-near
	})
}

// compare compares all keys while the replicator goes on.
func (c *Replicator) compare(ctx context.Context, running <-chan error, tell func(Compared)) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	ended := make(chan struct{})
	defer func() { <-ended }()
	over := make(chan struct{})
	defer close(over)
	go func() {
		defer close(ended)
		select {
		case err := <-running:
			cancel(err)
		case <-over:
		}
	}()
	there, err := source.Open(source.Config{Client: c.cfg.Standby})
	if err != nil {
		return err
	}
	_, err = Compare(ctx, c.cfg.Source, there, 1, tell)
	return err
}

// await looks at the standby until it is as wanted, or the replicator has ended.
func (c *Replicator) await(ctx context.Context, running <-chan error, wanted func(*kvdpb.StandbyStatus) bool) error {
	tick := time.NewTicker(pollInterval)
	defer tick.Stop()
	for {
		// One that does not answer is asked again.
		if now, err := c.admin().Status(ctx, &kvdpb.StandbyStatusRequest{}); err == nil && wanted(now) {
			return nil
		}
		select {
		case err := <-running:
			return err
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-tick.C:
		}
	}
}
