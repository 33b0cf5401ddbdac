package output

import (
	"fmt"
	"strings"

	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// RevertedKeys lists the keys of r, one per indented line.
func RevertedKeys(r *kvdpb.Revert) string {
	var b strings.Builder
	for _, encoded := range r.Keys {
		key, _ := keyspace.UserKey(encoded)
		fmt.Fprintf(&b, "  %s\n", FormatKey(key))
	}
	if listed := uint64(len(r.Keys)); listed < r.Count {
		fmt.Fprintf(&b, "  and %d more\n", r.Count-listed)
	}
	return b.String()
}
