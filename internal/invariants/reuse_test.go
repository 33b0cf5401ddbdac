package invariants

import (
	"bytes"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestPooledObjectsArePoisonedOnReleaseOnlyIfAssertionsAreEnabled(t *testing.T) {
	buffer, object, results := []byte("value"), new(7), make(chan int, 1)
	Poison(buffer)
	nextObject, nextResults := Recycle(object), RecycleChan(results)
	require.Equal(t, 7, *nextObject)
	if !Enabled {
		require.Equal(t, "value", string(buffer))
		require.Same(t, object, nextObject)
		require.Equal(t, results, nextResults)
		return
	}
	require.Equal(t, bytes.Repeat([]byte{poison}, 5), buffer)
	require.Zero(t, *object)
	require.Panics(t, func() { results <- 1 }, "a late result")
	require.Panics(t, func() { RecycleChan(results) }, "a second release")
	nextResults <- 1
	require.Panics(t, func() { RecycleChan(nextResults) }, "an unread result")
}
