package simulation

import (
	"context"
	"errors"
	"fmt"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/internal/timeutil"
)

const (
	// renewedTTL is the shortest TTL, in seconds, of a lease that must survive a failover.
	renewedTTL = 5
	// renewalInterval is the pause after a successful keep-alive, and renewalRetryDelay the pause
	// after a failed one.
	renewalInterval   = 1500 * time.Millisecond
	renewalRetryDelay = 100 * time.Millisecond
)

// renewedLease is a lease that a client keeps renewing through one member. The client waits for
// each response without a timeout, so the member must end a keep-alive that cannot succeed.
type renewedLease struct {
	via *member
	// abandon stops the renewals.
	abandon context.CancelFunc
	// renewed is the time at which the last successful keep-alive was sent.
	renewed time.Duration
	// lost is set when a keep-alive finds that the lease has expired.
	lost error
}

func (r *round) renewLease(via *member) *renewedLease {
	ctx, cancel := context.WithCancel(context.Background())
	l := &renewedLease{via: via, abandon: cancel}
	var id clientv3.LeaseID
	r.until(0, "a healthy cluster grants a lease at "+via.Name, func(ctx context.Context) error {
		l.renewed = r.Now()
		lease, err := via.cli.Grant(ctx, renewedTTL)
		if err == nil {
			id = lease.ID
		}
		return err
	})
	pause := time.Duration(r.rng.Int64N(int64(renewalInterval)))
	go func() {
		for l.lost == nil && timeutil.Sleep(ctx, pause) {
			sent := r.Now()
			switch alive, err := via.keepAlive(ctx, id); {
			case err != nil:
				if pause != renewalRetryDelay && ctx.Err() == nil {
					r.Note("a keep-alive at %s failed after %v: %v", via.Name, r.Now()-sent, err)
				}
				pause = renewalRetryDelay
			case alive:
				l.renewed, pause = sent, renewalInterval
			default:
				l.lost = fmt.Errorf("it was last renewed at %v, and a keep-alive from %v to %v found it expired", l.renewed, sent, r.Now())
			}
		}
	}()
	return l
}

// checkLeaseSurvived waits until the lease has a recent renewal. Call it after the failover.
func (r *round) checkLeaseSurvived(l *renewedLease, faults string) {
	since := r.Now()
	r.until(failoverTimeout, "keep-alives succeed at "+l.via.Name+" during "+faults, func(context.Context) error {
		if l.lost != nil {
			r.Fail("a lease of %d seconds that a client renewed at %s was lost during %s: %v", renewedTTL, l.via.Name, faults, l.lost)
		}
		if l.renewed < since-renewalInterval {
			return errors.New("the last one was sent at " + l.renewed.String())
		}
		return nil
	})
}
