package inside

import (
	"reflect"

	"github.com/lni/dragonboat/v4"
)

// This file disables Dragonboat's monitor goroutine, whose job is to stop the replicas that have
// applied their own removal. The monitor has two problems. It lists all replicas whenever one
// starts or stops. And if it runs late, it mistakes a restarted replica for the stopped one, and
// silently stops the new replica.
//
// Open therefore leaves the monitor blocked forever, with no replicas to watch. kvd's handler of
// the NodeDeleted event must stop a removed replica instead.

// dismissMonitor disables Dragonboat's monitor goroutine by removing the channel that wakes it.
func dismissMonitor(nh *dragonboat.NodeHost) error {
	tokens, err := monitorTokens(nh)
	if err == nil {
		store(tokens, nil)
	}
	return err
}

// MonitorTokens returns the channel that wakes Dragonboat's monitor goroutine, or nil if there is
// none. Tests use it to check that Open has disabled the monitor.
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
