package inside

import "github.com/lni/dragonboat/v4"

// Waker returns Engine.Wake for a node host, or nil if this version of Dragonboat is not supported.
//
// Deprecated: Use the Engine that Open returns.
func Waker(nh *dragonboat.NodeHost) func(shard uint64) {
	e, err := engineOf(nh)
	if err != nil {
		return nil
	}
	return e.Wake
}
