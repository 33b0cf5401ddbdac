package inside

import (
	"reflect"

	"github.com/lni/dragonboat/v4"
)

// Dragonboat's monitor stops replicas that have applied their removal. It lists all replicas on
// each start and stop. If it runs late, it mistakes a restarted replica for its predecessor and
// silently stops it. So Open leaves it blocked with an empty list, and the handler of NodeDeleted
// must stop the replica.

// dismissMonitor removes the channel that wakes the monitor.
func dismissMonitor(nh *dragonboat.NodeHost) error {
	tokens, err := monitorTokens(nh)
	if err == nil {
		store(tokens, nil)
	}
	return err
}

// MonitorTokens returns the channel that wakes the monitor, or nil if there is none. It stays
// exported for compatibility.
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
