package inside

import (
	"reflect"

	"github.com/lni/dragonboat/v4"
)

// Dragonboat's monitor goroutine stops the replicas that have applied their own removal. The
// monitor lists all replicas whenever one starts or stops. If it runs late, it mistakes a restarted
// replica for its predecessor and silently stops it. Open therefore leaves the monitor blocked with
// an empty list, and kvd's handler of the NodeDeleted event must stop the replica instead.

// dismissMonitor disables Dragonboat's monitor goroutine by removing the channel that wakes it.
func dismissMonitor(nh *dragonboat.NodeHost) error {
	tokens, err := monitorTokens(nh)
	if err == nil {
		store(tokens, nil)
	}
	return err
}

// MonitorTokens returns the channel that wakes Dragonboat's monitor goroutine, or nil if there is
// none. It stays exported for compatibility.
func MonitorTokens(nh *dragonboat.NodeHost) chan<- struct{} {
	tokens, err := monitorTokens(nh)
	if err != nil {
		return nil
	}
	return *tokens
}

func monitorTokens(nh *dragonboat.NodeHost) (*chan struct{}, error) {
	f, err := field(reflect.ValueOf(nh), "mu", "cciCh")
	if err != nil {
		return nil, err
	}
	return f.Addr().Interface().(*chan struct{}), nil
}
