package testcluster

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/tests/internal/probe"
)

// Timeout limits the wait for something that must happen, so only a failing test reaches it. It is
// long because the disks and processes of a busy machine stall for ten seconds and more.
const Timeout = 2 * time.Minute

// Context returns a context for one step of a test, which ends after Timeout.
func Context(t testing.TB) context.Context { return Within(t, Timeout) }

// Within returns a context that ends after d, or with the test.
func Within(t testing.TB, d time.Duration) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), d)
	t.Cleanup(cancel)
	return ctx
}

// Eventually calls cond until it returns nil, and fails the test after Timeout.
func Eventually(t testing.TB, cond func(context.Context) error) {
	t.Helper()
	EventuallyWithin(t, Timeout, cond)
}

// EventuallyWithin is Eventually with another time limit.
func EventuallyWithin(t testing.TB, d time.Duration, cond func(context.Context) error) {
	t.Helper()
	require.NoError(t, probe.Until(Within(t, d), 10*time.Millisecond, cond), "still failing after %v", d)
}
