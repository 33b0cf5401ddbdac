package inside

import (
	"reflect"

	"github.com/lni/dragonboat/v4"
)

// MonitorTokens returns the channel by which the monitor of a node host is told to list its
// replicas anew; nil if this version of Dragonboat has none where it was.
//
// The monitor waits for the end of each replica that it has listed, and then stops what runs under
// that replica's numbers. It is meant for replicas that end by themselves. When a replica is
// stopped and started again, a monitor that is late takes the second one for the first and stops
// it, without a word to anybody.
//
// It makes a new list each time it takes a token from the channel, which holds one. The stop of a
// replica leaves a token there, if there is none. So once there is room for another, the monitor
// has taken one after the stop, and its next list is without the stopped replica.
func MonitorTokens(nh *dragonboat.NodeHost) chan<- struct{} {
	f, err := field(reflect.ValueOf(nh), "mu", "cciCh")
	if err != nil {
		return nil
	}
	tokens, _ := f.Interface().(chan struct{})
	return tokens
}
