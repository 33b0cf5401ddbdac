package pressure

import (
	"sync"
	"time"

	"github.com/prometheus/procfs"
)

// threadsInterval is how long the threads' waiting times are cached. Each tenant asks for them, and
// each thread has a file of its own.
const threadsInterval = 250 * time.Millisecond

var threads threadWaits

// CPUWait returns the total time in which the process's threads were runnable, but had no CPU. The
// cause may be a limit or other programs. Unlike PSI, it describes this process alone with any
// cgroup setup. It is 0 on systems other than Linux.
func CPUWait() time.Duration {
	if system.cpuTime() == 0 {
		return 0
	}
	return threads.read(system.root, time.Now())
}

// threadWaits adds up the threads' waiting times. The total does not fall when a thread exits.
type threadWaits struct {
	mu     sync.Mutex
	at     time.Time
	byTask map[int]time.Duration
	total  time.Duration
}

func (w *threadWaits) read(root string, now time.Time) time.Duration {
	w.mu.Lock()
	defer w.mu.Unlock()
	if now.Sub(w.at) < threadsInterval {
		return w.total
	}
	self, err := readProc(root, procfs.FS.Self)
	if err != nil {
		return w.total
	}
	tasks, err := readProc(root, func(proc procfs.FS) (procfs.Procs, error) { return proc.AllThreads(self.PID) })
	if err != nil {
		return w.total
	}
	byTask := make(map[int]time.Duration, len(tasks))
	for _, task := range tasks {
		byTask[task.PID] = w.byTask[task.PID]
		if stat, err := task.Schedstat(); err == nil {
			byTask[task.PID] = time.Duration(stat.WaitingNanoseconds)
			w.total += max(byTask[task.PID]-w.byTask[task.PID], 0)
		}
	}
	w.at, w.byTask = now, byTask
	return w.total
}

// Stall adds up the time in which new work has to wait. Time in which several causes overlap counts
// once. The zero value is ready to use.
type Stall struct {
	mu     sync.Mutex
	causes int
	since  time.Time
	total  time.Duration
}

// Begin adds a cause of waiting, until the matching call of End.
func (s *Stall) Begin() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.causes++; s.causes == 1 {
		s.since = time.Now()
	}
}

// End removes a cause of waiting.
func (s *Stall) End() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.causes--; s.causes == 0 {
		s.total += time.Since(s.since)
	}
}

// Total returns the time so far, including a wait that has not ended.
func (s *Stall) Total() time.Duration {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.causes > 0 {
		return s.total + time.Since(s.since)
	}
	return s.total
}
