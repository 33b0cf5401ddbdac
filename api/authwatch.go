package api

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/kvd-io/kvd/auth"
	"github.com/kvd-io/kvd/watch"
)

// authCheckInterval is how often the member checks that its users and roles are still current.
const authCheckInterval = time.Second

// guardedStreams tracks the open watch streams. Permissions are not checked for each event.
// Instead, all watches are checked again when users or roles change, and all streams end if the
// member's users and roles have been outdated for too long.
type guardedStreams struct {
	auth *auth.Service
	mu   struct {
		sync.Mutex
		open map[*guardedStream]struct{}
	}
}

// guardedStream is a watch stream together with its user, so that its watches can be checked again
// when permissions change.
type guardedStream struct {
	stream *watch.Stream
	ctx    context.Context
	end    context.CancelCauseFunc
	client string
	// pastOnly is set if a standby serves the stream.
	pastOnly bool
	// known is set once name holds the stream's user. The name is recorded at the first
	// authenticated watch, because the token can expire while the watches continue.
	mu    sync.Mutex
	known bool
	name  string
}

func newGuardedStreams(service *auth.Service) *guardedStreams {
	g := &guardedStreams{auth: service}
	g.mu.open = map[*guardedStream]struct{}{}
	return g
}

func (g *guardedStreams) add(s *guardedStream) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.mu.open[s] = struct{}{}
}

func (g *guardedStreams) remove(s *guardedStream) {
	g.mu.Lock()
	defer g.mu.Unlock()
	delete(g.mu.open, s)
}

func (g *guardedStreams) all() []*guardedStream {
	g.mu.Lock()
	defer g.mu.Unlock()
	return slices.Collect(maps.Keys(g.mu.open))
}

// run checks the streams until ctx is canceled.
func (g *guardedStreams) run(ctx context.Context) {
	var seen *auth.Rules
	for {
		changed := g.auth.News()
		if rules := g.auth.Rules(); rules != seen {
			seen = rules
			for _, s := range g.all() {
				s.recheck(g.auth, rules)
			}
		}
		if err := g.auth.Fresh(); err != nil {
			for _, s := range g.all() {
				s.end(err)
			}
		}
		var stale <-chan time.Time
		if !g.auth.Off() {
			stale = time.After(authCheckInterval)
		}
		select {
		case <-ctx.Done():
			return
		case <-changed:
		case <-stale:
		}
	}
}

// user records the user of the stream, unless it is already known. watchServer.create calls it
// after a watch has passed its permission check.
func (s *guardedStream) user(name string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.known {
		s.known, s.name = true, name
		s.stream.Label(s.client, name)
	}
}

// permit checks that a caller may have a watch on this stream.
func (s *guardedStream) permit(c *auth.Caller, key, rangeEnd []byte) error {
	if s.pastOnly {
		return c.WatchPast(key, rangeEnd)
	}
	return c.Watch(key, rangeEnd)
}

// recheck cancels the stream's watches that its user is not permitted to have under the given users
// and roles.
func (s *guardedStream) recheck(service *auth.Service, rules *auth.Rules) {
	if rules.Version() == 0 {
		return
	}
	s.mu.Lock()
	known, name := s.known, s.name
	s.mu.Unlock()
	var caller *auth.Caller
	var err error
	if !known {
		name, err = service.CallerName(s.ctx, rules)
	}
	caller = rules.Named(name)
	s.stream.Recheck(func(key, rangeEnd []byte) error {
		if err != nil {
			return err
		}
		return s.permit(caller, key, rangeEnd)
	})
}
