package watch

import "sync"

// task is a function that runs on one worker at a time, whenever one of its inputs changes. Any
// number of wakeups during a run cause exactly one more run.
type task struct {
	run   func()
	sched *scheduler
	// state is guarded by sched.mu.
	state taskState
}

type taskState uint8

const (
	taskIdle taskState = iota
	taskQueued
	taskRunning
	taskAgain
)

// wake makes the task run soon. It never blocks.
func (t *task) wake() { t.sched.wake(t) }

// scheduler runs tasks on a few workers in FIFO order. A task with more work wakes itself, which
// puts it at the end of the queue.
//
// Workers start on demand, and only one waits for further tasks. So the cost of an idle hub, of
// which each tenant has one, does not depend on the number of cores.
type scheduler struct {
	maxWorkers int

	mu struct {
		sync.Mutex
		cond   *sync.Cond
		queue  []*task
		head   int
		closed bool
		// workers counts the goroutines. parked is set while one of them waits for cond, and
		// summoned while one was started or signaled but has not looked at the queue yet.
		workers          int
		parked, summoned bool
	}
	wg sync.WaitGroup
}

// newScheduler returns a scheduler with at most the given number of workers. With none, tasks run
// only in drain, which lets tests control the order.
func newScheduler(maxWorkers int) *scheduler {
	s := &scheduler{maxWorkers: maxWorkers}
	s.mu.cond = sync.NewCond(&s.mu)
	return s
}

func (s *scheduler) newTask(run func()) *task { return &task{run: run, sched: s} }

func (s *scheduler) wake(t *task) {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch t.state {
	case taskIdle:
		if s.mu.closed {
			return
		}
		t.state = taskQueued
		s.mu.queue = append(s.mu.queue, t)
		s.summonLocked()
	case taskRunning:
		t.state = taskAgain
	}
}

// summonLocked gets one more worker if tasks are queued. That worker calls it again when it takes
// a task, so a burst of short tasks needs few workers.
func (s *scheduler) summonLocked() {
	switch {
	case s.mu.summoned || s.mu.head == len(s.mu.queue):
	case s.mu.parked:
		s.mu.summoned = true
		s.mu.cond.Signal()
	case s.mu.workers < s.maxWorkers:
		s.mu.summoned = true
		s.mu.workers++
		s.wg.Go(s.work)
	}
}

func (s *scheduler) work() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for {
		s.mu.summoned = false
		for s.mu.head < len(s.mu.queue) {
			s.runNextLocked()
		}
		if s.mu.closed || s.mu.parked {
			s.mu.workers--
			return
		}
		s.mu.parked = true
		s.mu.cond.Wait()
		s.mu.parked = false
	}
}

// runNextLocked runs the task at the head of the queue. It releases s.mu while the task runs.
func (s *scheduler) runNextLocked() {
	t := s.mu.queue[s.mu.head]
	s.mu.queue[s.mu.head] = nil
	if s.mu.head++; s.mu.head == len(s.mu.queue) {
		s.mu.queue, s.mu.head = s.mu.queue[:0], 0
	}
	t.state = taskRunning
	s.summonLocked()
	s.mu.Unlock()
	t.run()
	s.mu.Lock()
	again := t.state == taskAgain
	t.state = taskIdle
	if again && !s.mu.closed {
		t.state = taskQueued
		s.mu.queue = append(s.mu.queue, t)
	}
}

// close stops the workers, and waits for the running tasks to return.
func (s *scheduler) close() {
	s.mu.Lock()
	s.mu.closed = true
	s.mu.queue, s.mu.head = nil, 0
	s.mu.cond.Broadcast()
	s.mu.Unlock()
	s.wg.Wait()
}
