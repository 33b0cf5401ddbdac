package shard

import (
	"fmt"
	"sync"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/mvcc/keyspace"
)

// stagingSink is a sink that also receives the events of undecided parallel commits. Test scripts
// that begin with "cluster staging" use it.
type stagingSink struct {
	*recordingSink

	offer  sync.Mutex
	parts  int
	events func() ([]Event, error)
}

// Staged implements Sink.
func (s *stagingSink) Staged(_ uint64, _ string, parts int, events func() ([]Event, error)) {
	s.offer.Lock()
	defer s.offer.Unlock()
	s.parts, s.events = parts, events
}

func init() {
	// "deliver-staged" fetches and prints the events of the undecided parallel commit that the
	// replica has passed to the sink, as a watch hub does.
	storyCommands["deliver-staged"] = func(s *story) string {
		sink := s.node().cfg.Sink.(*stagingSink)
		sink.offer.Lock()
		defer sink.offer.Unlock()
		if sink.events == nil {
			return "none"
		}
		events, err := sink.events()
		require.NoError(s.t, err)
		out := fmt.Sprintf("one of %d parts:", sink.parts)
		for _, e := range events {
			out += fmt.Sprintf(" %d.%d %s", e.Revision, e.Sub, keyspace.Format(e.KV.Key))
		}
		return out
	}
}
