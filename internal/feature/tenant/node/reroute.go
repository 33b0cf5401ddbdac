package node

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/kvd-io/kvd/internal/base/timeutil"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// A client can choose a healthy host, but not the host to which its connection is forwarded. If
// that host's disk is slow or hangs, the client's watches and keep-alives stall. Such a connection
// is therefore closed, so that the client reconnects and gets another host. Closing it fails the
// requests in progress, so that happens only if a better host exists for rerouteChecks checks in a
// row.
const (
	rerouteInterval = 500 * time.Millisecond
	rerouteChecks   = 4
)

// forwarded is a client connection that is forwarded to the tenant's member on another host.
type forwarded struct {
	tenant uint32
	host   uint64
	// ctx ends when the connection is closed, and close closes it.
	ctx   context.Context
	close context.CancelFunc
	// worse counts the consecutive checks that found a better host.
	worse int
}

// forwardedConns holds the connections that may be rerouted.
type forwardedConns struct {
	sync.Mutex
	open []*forwarded
	// checking is set while Door.reroute runs.
	checking bool
}

// track checks a forwarded connection until it is closed.
func (d *Door) track(f *forwarded) {
	d.forwarded.Lock()
	defer d.forwarded.Unlock()
	d.forwarded.open = append(d.forwarded.open, f)
	if !d.forwarded.checking {
		d.forwarded.checking = d.begin(d.reroute)
	}
}

// reroute closes the connections that a better host could serve. It returns when none is open.
func (d *Door) reroute() {
	for checking := true; checking && timeutil.Sleep(d.ctx, rerouteInterval); {
		d.forwarded.Lock()
		d.forwarded.open = slices.DeleteFunc(d.forwarded.open, func(f *forwarded) bool { return f.ctx.Err() != nil })
		open := slices.Clone(d.forwarded.open)
		checking = len(open) > 0
		d.forwarded.checking = checking
		d.forwarded.Unlock()
		for _, f := range open {
			if f.worse++; !d.hasBetterHost(f) {
				f.worse = 0
			} else if f.worse >= rerouteChecks {
				f.close()
			}
		}
	}
}

// hasBetterHost reports whether a connection's host is impaired, and a new connection would reach a
// healthy one or stay on this host.
func (d *Door) hasBetterHost(f *forwarded) bool {
	t := d.cfg.HostCluster.View().Tenant(f.tenant)
	if t == nil || d.cfg.Healthy(f.host) {
		return false
	}
	for _, seat := range clusterstate.Seats(t) {
		switch {
		case seat.State != kvdpb.Seat_SEATED:
		case seat.Host != d.cfg.Host:
			if d.cfg.Healthy(seat.Host) {
				return true
			}
		default:
			if l := d.supervisor.seat(f.tenant); l != nil && l.takingClients() != nil {
				return true
			}
		}
	}
	return false
}
