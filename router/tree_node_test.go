package router

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/mvcc"
)

// A listing may stop counting under a prefix when it has seen only the key that equals the prefix,
// followed by tombstones. It must not present that prefix as a single key.
func TestIncompletelyCountedPrefixIsListedWithChildren(t *testing.T) {
	child := mvcc.Child{Name: []byte("a/"), Head: mvcc.Head{Exists: true}, Keys: 1}
	require.True(t, node(&child, 0).Children)
	child.KeysExact = true
	require.False(t, node(&child, 0).Children)
}
