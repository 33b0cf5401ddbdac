package simulation

import (
	"context"
	"errors"
	"fmt"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
)

// controller changes members as kubeadm or an etcd operator does. It must use only what etcd
// offers, and never kvd's own API or the simulator's knowledge of a member.
type controller struct {
	*round
	signal catchUpSignal
	// timeout limits each call.
	timeout time.Duration
	// If readsList is set, a member counts as removed once it is not listed. Otherwise only the
	// response to a removal counts.
	readsList bool
}

func newController(r *round) *controller {
	return &controller{
		round: r, signal: pick(r.rng, catchUpSignals), timeout: between(r.rng, 500*time.Millisecond, callTimeout), readsList: r.rng.IntN(2) == 0,
	}
}

// call repeats a step until it succeeds. Each attempt uses a random endpoint, which may be that of
// a member that is joining or leaving.
func (c *controller) call(what string, try func(ctx context.Context, via *member) error) {
	began := c.Now()
	c.until(completionTimeout, what, func(context.Context) error {
		via := c.anyHost()
		err := within(c.timeout, func(ctx context.Context) error { return try(ctx, via) })
		if err != nil {
			c.Note("%s (endpoint %s): %v", what, via.Name, err)
		}
		if errors.Is(err, context.DeadlineExceeded) {
			c.Counts["calls timed out"]++
		}
		return err
	})
	c.Note("OPERATION %s: done after %v", what, c.Now()-began)
}

func (c *controller) idOf(m *member) (id uint64) {
	c.call("looking up "+m.Name, func(ctx context.Context, via *member) error {
		entry, err := via.listed(ctx, m.PeerURL())
		id = entry.GetID()
		if err == nil && entry == nil {
			c.Fail("%s does not list %s", via.Name, m.Name)
		}
		return err
	})
	return id
}

// addVoter adds and starts a member, either as a voter or as a learner that it then promotes.
func (c *controller) addVoter(m *member, learner bool) {
	c.call("adding "+m.Name, func(ctx context.Context, via *member) error { return via.enlist(ctx, m, learner) })
	c.startAdded(m)
	m.mayExit = false
	if !learner {
		return
	}
	id := c.idOf(m)
	c.call("promoting "+m.Name, func(ctx context.Context, via *member) error {
		_, err := via.cli.MemberPromote(ctx, id)
		if errors.Is(err, rpctypes.ErrMemberNotLearner) {
			return nil
		}
		return err
	})
}

func (c *controller) awaitCaughtUp(m, reference *member) {
	c.call(fmt.Sprintf("waiting for %s of %s", c.signal, m.Name), func(ctx context.Context, _ *member) error {
		return c.signal.caughtUp(ctx, m, reference)
	})
}

// retire removes a member, and destroys its machine at the first sign that the removal is complete.
func (c *controller) retire(m *member) {
	id := c.idOf(m)
	m.mayExit = true
	c.call("removing "+m.Name, func(ctx context.Context, via *member) error {
		if c.readsList {
			return via.delist(ctx, m)
		}
		_, err := via.cli.MemberRemove(ctx, id)
		if errors.Is(err, rpctypes.ErrMemberNotFound) {
			return nil
		}
		return err
	})
	if c.member(m.Name) != nil {
		c.destroy(m)
	}
}

// destroy powers a machine off permanently, so that its disk is lost.
func (c *controller) destroy(m *member) {
	c.Note("FAULT destroy: %s", m.Name)
	c.members = c.others(m)
	m.PowerOff()
	_ = m.cli.Close()
}
