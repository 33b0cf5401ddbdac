package api

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestKVRequestsAndTheirFailuresAreCounted(t *testing.T) {
	f := newFixture(t, nil)
	ctx := context.Background()
	for range 3 {
		_, err := f.client.Put(ctx, "k", "v")
		require.NoError(t, err)
	}
	_, err := f.client.Get(ctx, "k")
	require.NoError(t, err)
	_, err = f.client.Put(ctx, "", "v")
	require.Error(t, err)
	w := f.server.Work()
	require.EqualValues(t, 5, w.Requests)
	require.EqualValues(t, 1, w.Failed)
	before := uint64(0)
	for _, d := range w.Durations {
		require.GreaterOrEqual(t, d.Requests, before)
		before = d.Requests
	}
	require.EqualValues(t, 5, before)
	require.Zero(t, w.Durations[len(w.Durations)-1].Micros)
}
