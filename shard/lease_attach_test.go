package shard

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/shard/latch"
)

// spanNotes is a fake Leases that accepts every registration and records its span.
type spanNotes struct {
	noLeases
	spans chan keyspace.Span
}

func (n spanNotes) Register(_ context.Context, _ int64, span keyspace.Span) error {
	n.spans <- span
	return nil
}

// A lease's registration covers only the span for which it was made, even if a merge has since
// extended the shard.
func TestLeaseAttachesOnlyKeysInItsRegisteredRange(t *testing.T) {
	user := func(k string) []byte { return keyspace.User([]byte(k)) }
	span := func(from, to string) keyspace.Span { return keyspace.Span{Start: user(from), End: user(to)} }
	notes := spanNotes{spans: make(chan keyspace.Span, 1)}
	te := &tenure{cfg: &Config{Leases: notes}, ctx: t.Context()}
	served := span("a", "z")
	te.served.Store(&served)
	a := attachments{t: te}
	a.mu.known = map[int64]*attachment{1: {span: span("a", "m"), ready: true}}

	require.True(t, a.attachable(1, user("b")))
	require.False(t, a.attachable(1, user("m")))
	require.False(t, a.attachable(2, user("b")))
	require.True(t, a.Covers(1, latch.Hull([]keyspace.Span{span("a", "b"), span("l", "m")})))
	require.False(t, a.Covers(1, latch.Hull([]keyspace.Span{span("a", "b"), span("l", "n")})))

	// A request for keys outside the registered span registers the lease again, for the whole
	// shard.
	done := make(chan error, 1)
	require.True(t, a.Ready(1, span("b", "c"), nil))
	require.False(t, a.Ready(1, latch.Hull([]keyspace.Span{span("b", "c"), span("n", "o")}), func(err error) { done <- err }))
	require.Equal(t, served, <-notes.spans)
	require.NoError(t, <-done)
	require.True(t, a.attachable(1, user("n")))

	// A registration has no effect if a revocation dropped it (forget) while it was in progress.
	a.forget(1)
	require.False(t, a.Ready(1, span("b", "c"), func(err error) { done <- err }))
	a.forget(1)
	<-notes.spans
	require.NoError(t, <-done)
	require.False(t, a.attachable(1, user("b")))
}
