package chaos

import (
	"context"
	"fmt"
	"syscall"
	"time"

	"github.com/kvd-io/kvd/tests/cluster"
)

// start starts a member unless it is running. If the new process later exits unexpectedly, that is
// recorded as a failure.
func (r *round) start(m *cluster.Member) error {
	if m.Running() {
		return nil
	}
	if err := m.Start(); err != nil {
		return err
	}
	p := m.Process()
	go func() {
		<-p.Exited()
		r.mu.Lock()
		defer r.mu.Unlock()
		if !r.mu.expectedExits[p.Pid()] && !r.mu.mayExit[m] {
			r.mu.unexpectedExits = append(r.mu.unexpectedExits,
				fmt.Errorf("member %s ended by itself (%w); end of its log:\n%s", m.Name, p.Err(), m.LogTail(6<<10)))
		}
	}()
	return nil
}

// expectExit records that the test is about to stop or kill the member's current process, so that
// its exit is not reported as a failure.
func (r *round) expectExit(m *cluster.Member) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.mu.expectedExits[m.Pid()] = true
}

// mayExit allows a member to exit from now on, because its disk is failing.
func (r *round) mayExit(m *cluster.Member) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.mu.mayExit[m] = true
}

func (r *round) kill(m *cluster.Member) error {
	r.expectExit(m)
	if p := m.Process(); p != nil && r.disk != nil {
		// A process that is blocked on a frozen disk exits only after the disk thaws.
		_ = p.Signal(syscall.SIGKILL)
		_ = r.disk.Thaw()
	}
	return m.Kill()
}

func (r *round) stop(ctx context.Context, m *cluster.Member) error {
	r.expectExit(m)
	if !m.Running() {
		return nil
	}
	// Another fault that is still active may have paused the member or frozen its disk. Undo both,
	// so that the member can shut down.
	if r.disk != nil {
		_ = r.disk.Thaw()
	}
	if err := m.Resume(); err != nil {
		return err
	}
	// A member without quorum may need its full shutdown timeout.
	ctx, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()
	return m.Stop(ctx)
}
