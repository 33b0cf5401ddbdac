package chaos

import (
	"context"
	"fmt"
	"syscall"
	"time"

	"github.com/kvd-io/kvd/tests/cluster"
)

// start starts a member unless it is running, and records an unexpected exit.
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

// expectExit records that the round itself is about to end the member's current process.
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
	// A fault that this one overlaps may have frozen the member or its disk.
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
