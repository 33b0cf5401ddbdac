package whole

import (
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"os"
	"runtime"
	"strings"
	"syscall"
	"testing"
	"testing/cryptotest"
	"testing/synctest"
	"time"

	"github.com/cespare/xxhash/v2"
	"go.uber.org/zap/zapcore"

	"github.com/kvd-io/kvd/tests/internal/whole/disk"
	"github.com/kvd-io/kvd/tests/internal/whole/result"
)

// simRuntime holds the functions that package overlay adds to the Go runtime for the simulator.
// They are documented in overlay/runtime.txt.
type simRuntime struct {
	start   func(seed uint64, yieldOneIn uint32, cores int)
	process func() int
	enter   func(process int)
	stop    func(process int, kill bool)
	resume  func(process int)
	clocks  func(process int, wall, mono int64)
	slow    func(process int, cost int64)
	now     func() int64
	heap    func() uint64
	collect func()
	steps   func() (steps, hash uint64)

	writeCoverage func()
}

// Options configure one simulation.
type Options struct {
	Seed uint64
	// Mistake is the name of a known bug to reintroduce, to check that the simulator finds it. The
	// binary must have been built with that bug's patch.
	Mistake string
	// LogLevel is the members' log level.
	LogLevel zapcore.Level
	// Stacks prints the stacks of all goroutines if the run fails.
	Stacks bool
	// Limit is the virtual time after which the run fails.
	Limit time.Duration
}

// World is one deterministic simulation: its machines, its network and its virtual time.
type World struct {
	Network *Network
	// Machines are numbered from 1, so Machines[i] has the number i+1.
	Machines []*Machine
	// Shared is a disk that is mounted at SharedDir on every machine. It is not affected by power
	// losses.
	Shared *disk.Disk
	// SharedFails makes every path below SharedDir fail with an I/O error.
	SharedFails bool
	// OnExit is called when a member exits by itself or fails to start. The default fails the run.
	OnExit func(*Machine, error)
	// Counts holds named counters, such as the number of faults, which are reported in the
	// simulation's result.
	Counts map[string]int
	// OnWarning, if set, is called with each warning that a member logs.
	OnWarning func(zapcore.Entry, []zapcore.Field)

	options Options
	rng     *rand.Rand
	began   int64
	// syncTime is the mean duration of a sync on a healthy disk.
	syncTime time.Duration
	// processes lists all simulated processes by ID. processes[0] is the test itself, including its
	// clients.
	processes []*process
	// traffic is a hash of all bytes sent, with their senders and times.
	traffic uint64
	// elected receives the machine of the next new Raft leader. It is nil unless AwaitElection is
	// waiting.
	elected chan *Machine
}

// Run runs the given function in a new simulation. It writes the log to standard output, with the
// [result.Result] as the last line. It then exits the program, because the goroutines of killed
// members never end.
func Run(t *testing.T, options Options, story func(*World)) {
	rng := rand.New(rand.NewPCG(options.Seed, 0))
	w := &World{Shared: disk.New(), Counts: map[string]int{}, options: options, rng: rng}
	w.processes = []*process{{machine: &Machine{Name: "sim"}}}
	w.syncTime = 250 * time.Microsecond << rng.IntN(5)
	w.Network = newNetwork(w, 100*time.Microsecond<<rng.IntN(5))
	w.OnExit = func(m *Machine, err error) { w.Fail("member %s exited: %v", m.Name, err) }
	w.install(options.Mistake)
	cryptotest.SetGlobalRandom(t, options.Seed)
	synctest.Test(t, func(*testing.T) {
		rt.start(options.Seed, []uint32{0, 200, 20}[rng.IntN(3)], 2<<rng.IntN(2))
		w.began = rt.now()
		go collectGarbage()
		time.AfterFunc(options.Limit, func() { w.Fail("the round did not end within %v of virtual time", options.Limit) })
		w.noteLimits()
		story(w)
		w.end("")
	})
}

func (w *World) noteLimits() {
	var limits []string
	for _, variable := range os.Environ() {
		if limit, ok := strings.CutPrefix(variable, result.LimitPrefix); ok {
			limits = append(limits, limit)
		}
	}
	if len(limits) > 0 {
		w.Note("small-limits: %s", strings.Join(limits, " "))
	}
}

// collectGarbage runs the garbage collector at deterministic virtual times, while all other
// goroutines are blocked, so that collections do not make runs of one seed differ.
func collectGarbage() {
	live := uint64(0)
	for range time.Tick(200 * time.Millisecond) {
		synctest.Wait()
		if rt.heap() > live+max(live, 128<<20) {
			rt.collect()
			live = rt.heap()
		}
	}
}

// Now returns the virtual time since the start of the run.
func (w *World) Now() time.Duration { return time.Duration(rt.now() - w.began) }

func (w *World) current() *process { return w.processes[rt.process()] }

func (w *World) trace(from *process, sent []byte) {
	w.traffic = (w.traffic ^ xxhash.Sum64(sent) ^ uint64(w.Now()) ^ uint64(from.id)<<56) * 0x100000001b3
}

// prefix returns the beginning of a log line: the virtual time and the name of the calling
// goroutine's machine.
func (w *World) prefix() string {
	return fmt.Sprintf("%11.6f %-3s", w.Now().Seconds(), w.current().machine.Name)
}

// Note writes a line to the log.
func (w *World) Note(format string, args ...any) {
	_, _ = output{}.Write(fmt.Appendf(nil, "%s %s\n", w.prefix(), fmt.Sprintf(format, args...)))
}

// output is a writer to the real standard output. Goroutines of any simulated process can use it,
// because it bypasses the simulated system calls.
type output struct{}

func (output) Write(b []byte) (int, error) {
	defer rt.enter(rt.process())
	rt.enter(0)
	return os.Stdout.Write(b)
}

// Fail ends the run as failed. It does not return.
func (w *World) Fail(format string, args ...any) {
	rt.enter(0)
	failure := fmt.Sprintf(format, args...)
	w.Note("FAILED: %s", failure)
	if w.options.Stacks {
		stacks := make([]byte, 64<<20)
		_, _ = output{}.Write(stacks[:runtime.Stack(stacks, true)])
	}
	w.end(failure)
}

func (w *World) end(failure string) {
	_, schedule := rt.steps()
	line, err := json.Marshal(result.Result{
		Failure: failure, Virtual: w.Now(), Counts: w.Counts, Hash: fmt.Sprintf("%016x/%016x", schedule, w.traffic),
	})
	if err != nil {
		panic(err)
	}
	if testing.CoverMode() != "" {
		rt.writeCoverage()
	}
	fmt.Printf("%s%s\n", result.Prefix, line)
	syscall.Exit(0)
}
