package netutil

import (
	"fmt"
	"math/rand/v2"
	"net"
)

// The range from which random ports are picked. It is below Linux's ephemeral ports, so that a
// restarted member finds its port free. It is also below the ports that testutil.ReservePort
// reserves.
const (
	firstFreePort = 14000
	lastFreePort  = 19999
)

// maxPortTries limits the search if nearly every port is taken.
const maxPortTries = 1000

// FindFreePorts returns one free port for each argument. Each argument is a preferred port number.
// If it is 0 or that port is in use, FindFreePorts picks a random port instead.
//
// It serves members that have no configured listen address. A port is not reserved, so another
// process may take it first. The member then reports the error. Tests, which run many members in
// parallel, use testutil.ReservePort instead.
func FindFreePorts(wishes ...int) ([]int, error) {
	var held []net.Listener
	defer func() {
		for _, l := range held {
			_ = l.Close() // nothing was written to the listener
		}
	}()
	found := make([]int, len(wishes))
	for i, port := range wishes {
		for tried := 0; ; tried++ {
			if port != 0 {
				l, err := net.Listen("tcp", fmt.Sprintf("127.0.0.1:%d", port))
				if err == nil {
					held = append(held, l) // hold the port, so that it is not picked twice
					found[i] = port
					break
				}
				if tried == maxPortTries {
					return nil, fmt.Errorf("finding a free port on 127.0.0.1: %w", err)
				}
			}
			port = firstFreePort + rand.IntN(lastFreePort-firstFreePort+1)
		}
	}
	return found, nil
}
