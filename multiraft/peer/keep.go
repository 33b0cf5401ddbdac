package peer

import (
	"context"
	"errors"
	"fmt"
	"time"

	"google.golang.org/grpc/connectivity"

	"github.com/kvd-io/kvd/internal/timeutil"
)

const (
	// linksTimeout is how long the connections to a member may take to be established, after this
	// member first needs them or the other member has connected. Missing waits for that long.
	linksTimeout = 500 * time.Millisecond
	linksPoll    = 5 * time.Millisecond
)

var errConnecting = errors.New("still connecting")

// Keep opens all connections to a member before they are needed. They then work even if new
// connections fail later, for example because a certificate has expired. Keep does not block, and
// ignores a member whose address is not known.
func (m *Mesh) Keep(member uint64) {
	if member == m.cfg.MemberID || len(m.cfg.Addresses(member)) == 0 {
		return
	}
	r := m.remote(member)
	for _, o := range r.out {
		_, _ = o.connected() // only starts the dial
	}
	m.connectBulk(r)
	r.kept.Store(true)
}

// connectBulk opens the gRPC connection to a member, which gRPC would do only for the next call.
func (m *Mesh) connectBulk(r *remote) {
	if conn, err := m.bulk.conn(r.id); err == nil && conn.GetState() == connectivity.Idle {
		r.expectLinks()
		conn.Connect()
	}
}

// expectLinks notes that connections to the member are about to be established.
func (r *remote) expectLinks() { r.linksDue.Store(now() + int64(linksTimeout)) }

// Missing returns the members for which Keep was called and to which a connection is missing, each
// with the reason. It waits up to half a second for connections that are just being established.
func (m *Mesh) Missing(ctx context.Context) map[uint64]error {
	missing := make(map[uint64]error)
	latest := now() + int64(linksTimeout)
	for id, r := range *m.remotes.Load() {
		if !r.kept.Load() || len(m.cfg.Addresses(id)) == 0 {
			continue
		}
		err := m.missing(r)
		for err != nil && now() < min(r.linksDue.Load(), latest) && !r.down() && timeutil.Sleep(ctx, linksPoll) {
			err = m.missing(r)
		}
		if err != nil {
			missing[id] = err
		}
	}
	return missing
}

// down reports whether a connection to the member has failed, and no other one is left.
func (r *remote) down() bool {
	failed := false
	for ch, o := range r.out {
		l := o.link()
		if l.up || r.in[ch].connected() {
			return false
		}
		failed = failed || l.failed
	}
	return failed
}

// missing returns why a connection to a member is missing, or nil if all are established.
func (m *Mesh) missing(r *remote) error {
	m.Keep(r.id)
	for _, o := range r.out {
		if l := o.link(); l.err != nil && !l.up {
			return l.err
		} else if !l.up {
			return errConnecting
		}
	}
	conn, err := m.bulk.conn(r.id)
	if err == nil && conn.GetState() != connectivity.Ready {
		err = fmt.Errorf("the gRPC connection is in state %v", conn.GetState())
	}
	return err
}
