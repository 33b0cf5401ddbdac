package inside

import (
	"reflect"

	"github.com/lni/dragonboat/v4"
)

// Dragonboat has a monitor, which stops replicas that have learned of their removal. It lists all
// replicas anew at each start and stop. And when one is stopped and started again, a monitor that
// is late takes the second one for the first and stops it, without a word to anybody. So Open
// leaves it waiting with an empty list, and who hears NodeDeleted has to stop that replica.

// dismissMonitor takes away the channel by which a monitor that waits is told to list anew.
func dismissMonitor(nh *dragonboat.NodeHost) error {
	tokens, err := monitorTokens(nh)
	if err == nil {
		store(tokens, nil)
	}
	return err
}

// MonitorTokens returns that channel; nil if there is none. Programs have been promised the name.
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
