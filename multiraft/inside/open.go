package inside

import (
	"errors"
	"fmt"
	"reflect"
	"sync"

	"github.com/lni/dragonboat/v4"
	"github.com/lni/dragonboat/v4/config"
	"github.com/lni/dragonboat/v4/raftio"
	"github.com/lni/goutils/syncutil"
)

// Open creates a Dragonboat node host, and ends its tick and monitor goroutines. Its replicas get
// ticks only from [Engine.Tick], and each tick counts as cfg.RTTMillisecond milliseconds. The
// transport must not deliver snapshots before Open returns.
//
// The monitor would stop the replicas that have applied their own removal, so the handler of the
// NodeDeleted event must do that. The monitor lists all replicas whenever one starts or stops. And
// if it runs late, it mistakes a restarted replica for the stopped one, and silently stops it.
func Open(cfg config.NodeHostConfig) (*dragonboat.NodeHost, *Engine, error) {
	if cfg.RaftEventListener == nil {
		cfg.RaftEventListener = noListener{} // makes Dragonboat start its event loop
	}
	nh, err := dragonboat.NewNodeHost(cfg)
	if nh == nil {
		return nil, nil, err
	}
	e, err := engineOf(nh)
	if err == nil {
		err = endClockAndMonitor(nh)
	}
	if err != nil {
		nh.Close()
		return nil, nil, err
	}
	return nh, e, nil
}

// endClockAndMonitor ends two of the three goroutines that share a new node host's stop signal. The
// third is the event loop, which must continue. So the event loop itself sends the signal, waits
// for the other two to exit, and installs a new signal. No other goroutine uses the fields then.
func endClockAndMonitor(nh *dragonboat.NodeHost) error {
	var (
		stopper              **syncutil.Stopper
		running              *sync.WaitGroup
		stop, publishersStop *chan struct{}
		listener             *raftio.ISystemEventListener
	)
	events, err := field(reflect.ValueOf(nh), "events", "sys", "events")
	if err = errors.Join(err,
		locate(&stopper, nh, "stopper"),
		locate(&running, nh, "stopper", "wg"),
		locate(&stop, nh, "stopper", "shouldStopC"),
		locate(&publishersStop, nh, "events", "sys", "stopc"),
		locate(&listener, nh, "events", "sys", "ul"),
	); err != nil {
		return err
	}
	original, done := *listener, make(chan struct{})
	*listener = shutdownHook{original, func() {
		defer close(done)
		running.Done() // Stop must not wait for the event loop
		(*stopper).Stop()
		running.Add(1)
		*stop = make(chan struct{})
		*publishersStop, *listener = *stop, original
	}}
	events.Send(reflect.Zero(events.Type().Elem())) // the zero event is NodeHostShuttingDown
	<-done
	return nil
}

// locate sets *to to the address of a nested field of the node host.
func locate[T any](to **T, nh *dragonboat.NodeHost, names ...string) error {
	v, err := field(reflect.ValueOf(nh), names...)
	if err != nil {
		return err
	}
	if *to, _ = v.Addr().Interface().(*T); *to == nil {
		return fmt.Errorf("%w: its field %v has the type %v", errOtherVersion, names, v.Type())
	}
	return nil
}

// shutdownHook is a listener that runs a function in Dragonboat's event loop.
type shutdownHook struct {
	raftio.ISystemEventListener
	run func()
}

func (h shutdownHook) NodeHostShuttingDown() { h.run() }

type noListener struct{}

func (noListener) LeaderUpdated(raftio.LeaderInfo) {}
