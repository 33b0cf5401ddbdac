package overlay

import (
	_ "embed"
	"fmt"
	"path/filepath"
	"strings"
)

// Release is the Go release for which the standard library edits are written. They usually also
// apply to its patch releases.
const Release = "go1.27"

var (
	//go:embed runtime.txt
	runtimeSource string
	//go:embed syscall.txt
	syscallSource string
)

// edit replaces a text that occurs exactly once in a file.
type edit struct{ file, old, new string }

func after(file, old, added string) edit  { return edit{file, old, old + added} }
func before(file, old, added string) edit { return edit{file, old, added + old} }

const takeSyscall = "\tif simTakes() {\n\t\treturn simCall(trap, a1, a2, a3, %s)\n\t}\n"

var libraryEdits = []edit{
	// Goroutines and timers belong to the simulated process that created them.
	after("runtime/runtime2.go", "\tbubble  *synctestBubble\n", "\tsimProc uint32\n\tsimBusy, simPaying bool\n\tsimOwes int64\n"),
	after("runtime/proc.go", "\t\tnewg.bubble = callergp.bubble\n", "\t\tnewg.simProc = callergp.simProc\n"),
	after("runtime/proc.go", "\tgp.timer = nil\n\tgp.bubble = nil\n", "\tgp.simProc, gp.simOwes = 0, 0\n"),
	before("runtime/proc.go", "\tif sched.disable.user && !schedEnabled(gp) {\n\t\t// Scheduling of this goroutine is disabled.",
		"\tif sim.on && simHold(gp) {\n\t\tgoto top\n\t}\n"),
	after("runtime/proc.go", "\tmcall(park_m)\n", "\tif gp.simProc != 0 {\n\t\tsimWoken(gp, reason)\n\t}\n"),
	after("runtime/time.go", "\trand    uint32 // randomizes order of timers at same instant; only set when isFake\n", "\tsimProc uint32\n"),
	after("runtime/time.go", "\tt := new(timeTimer)\n\tt.timer.init(nil, nil)\n", "\tt.simProc = getg().simProc\n"),
	{"runtime/time.go", "\tdelay := now - t.when\n\tif t.period > 0 {\n",
		"\tdelay := now - t.when\n\tsimProc := t.simProc\n\tif t.period > 0 && !sim.processes[simProc].dead {\n"},
	{"runtime/time.go", "\n\tf(arg, seq, delay)\n",
		"\n\tsimWas := getg().simProc\n\tgetg().simProc = simProc\n\tf(arg, seq, delay)\n\tgetg().simProc = simWas\n"},

	// A simulated process sees only its own goroutines in stack traces, and sees the same CPU count
	// and host name on every real machine.
	{"runtime/traceback.go", "tracebacksomeothers(me, func(*g) bool { return true })",
		"tracebacksomeothers(me, func(gp *g) bool { return me == nil || me.simProc == 0 || gp.simProc == me.simProc })"},
	after("runtime/debug.go", "func GOMAXPROCS(n int) int {\n", "\tif n <= 0 && getg().simProc != 0 {\n\t\treturn sim.cores\n\t}\n"),
	{"runtime/debug.go", "\treturn int(numCPUStartup)\n", "\treturn 2\n"},
	{"runtime/proc.go", "sched.timeToRun.record(gp.runnableTime)", ""},
	{"os/sys.go", "\treturn hostname()\n", "\treturn \"simulated\", nil\n"},
	// Derive the process ID from the simulation's seed, because Dragonboat seeds its election
	// timeouts from the process ID when the program starts.
	{"os/exec.go", "func Getpid() int { return syscall.Getpid() }",
		"func Getpid() (pid int) {\n\tfor _, c := range Getenv(\"KVD_SIM_SEED\") {\n\t\tpid = (pid*10 + int(c)) % 4194301\n\t}\n\treturn pid\n}"},

	// The seed determines the order in which goroutines run, and goroutines are never preempted.
	after("runtime/proc.go", "func runqput(pp *p, gp *g, next bool) {\n", "\tif simPut(gp) {\n\t\treturn\n\t}\n"),
	{"runtime/proc.go", "\tif preempted && sched.gcwaiting.Load() {\n", "\tif simPut(gp) {\n\t} else if preempted && sched.gcwaiting.Load() {\n"},
	before("runtime/proc.go", "\t// Poll network.\n\t// This netpoll is only an optimization",
		"\tif sim.n > 0 {\n\t\treturn simGet(), false, false\n\t}\n"),
	after("runtime/proc.go", "func retake(now int64) uint32 {\n", "\tif true {\n\t\treturn 0\n\t}\n"),
	after("runtime/proc.go", "func Gosched() {\n", "\tif sim.on && simSpun() {\n\t\treturn\n\t}\n"),
	{"sync/mutex.go", "\tisync \"internal/sync\"\n)\n", "\tisync \"internal/sync\"\n\t\"runtime\"\n)\n\n" +
		"// SimGlobal is a package-level mutex of which each simulated process gets its own copy.\n" +
		"var SimGlobal *Mutex\nvar simCopies [runtime.SimMaxProcesses]Mutex\n"},
	after("sync/mutex.go", "func (m *Mutex) Lock() {\n",
		"\tif m == SimGlobal {\n\t\tm = &simCopies[runtime.SimProcess()]\n\t}\n\truntime.SimPoint()\n"),
	after("sync/mutex.go", "func (m *Mutex) Unlock() {\n", "\tif m == SimGlobal {\n\t\tm = &simCopies[runtime.SimProcess()]\n\t}\n"),

	// The iteration order of maps with pointer keys depends on heap addresses, so all allocations
	// must happen at deterministic times. Disable everything that allocates at unpredictable times:
	// the second thread that the runtime creates at startup, the scavenger and finalizers.
	{"runtime/proc.go", "\tlockOSThread()\n\n\tif mp != &m0 {", "\tif mp != &m0 {"},
	{"runtime/proc.go", "\tneedUnlock = false\n\tunlockOSThread()\n", "\tneedUnlock = false\n"},
	{"runtime/mgcscavenge.go", "released, workTime := scavenger.run()", "released, workTime := uintptr(0), 0.0"},
	after("runtime/mfinal.go", "func SetFinalizer(obj any, finalizer any) {\n", "\tif true {\n\t\treturn\n\t}\n"),
	after("runtime/mcleanup.go", "func AddCleanup[T, S any](ptr *T, cleanup func(S), arg S) Cleanup {\n", "\tif true {\n\t\treturn Cleanup{}\n\t}\n"),

	// Only the simulator may collect garbage. The caller's process does not identify the other
	// calls, because "go runtime.GC()" starts a system goroutine, which belongs to no process.
	after("runtime/mgc.go", "\nfunc GC() {\n", "\tif sim.on && !sim.collecting {\n\t\treturn\n\t}\n"),

	// Use huge pages. Each simulation touches hundreds of megabytes only once, so huge pages avoid
	// most of its page faults.
	before("runtime/mem_linux.go", "\tif debug.disablethp != 0 {\n", "\tsysHugePageOS(v, n)\n"),

	// Make the runtime's random numbers deterministic.
	before("runtime/rand.go", "\tglobalRand.state.Init(*seed)\n", "\t*seed = [32]byte{1}\n"),
	after("runtime/rand.go", "func rand() uint64 {\n",
		"\tif gp := getg(); gp == gp.m.curg {\n\t\tif sim.on && gp.bubble != nil {\n\t\t\treturn simNext(&sim.inside)\n\t\t}\n"+
			"\t\treturn simNext(&sim.outside)\n\t}\n"),
	{"runtime/select.go", "cheaprandn(uint32(norder + 1))", "simCheaprand() % uint32(norder+1)"},
	{"runtime/time.go", "t.rand = cheaprand()", "t.rand = simCheaprand()"},

	// Use the simulated clocks. Time values keep a monotonic reading, so that a jump of the wall
	// clock does not change measured durations.
	after("runtime/time.go", "func time_runtimeNow() (sec int64, nsec int32, mono int64) {\n", "\tif true {\n\t\treturn simTime()\n\t}\n"),
	{"time/time.go", "var startNano int64 = runtimeNano() - 1", "var startNano int64"},
	after("runtime/sema.go", "func internal_sync_nanotime() int64 {\n", "\tif bubble := getg().bubble; bubble != nil {\n\t\treturn bubble.now\n\t}\n"),

	// No system call of a simulated process reaches the kernel, and no dial reaches a real network.
	after("syscall/syscall_linux.go", "\nfunc Syscall(trap, a1, a2, a3 uintptr) (r1, r2 uintptr, err Errno) {\n",
		fmt.Sprintf(takeSyscall, "0, 0, 0")),
	after("syscall/syscall_linux.go", "\nfunc Syscall6(trap, a1, a2, a3, a4, a5, a6 uintptr) (r1, r2 uintptr, err Errno) {\n",
		fmt.Sprintf(takeSyscall, "a4, a5, a6")),
	after("syscall/syscall_linux.go", "\nfunc RawSyscall6(trap, a1, a2, a3, a4, a5, a6 uintptr) (r1, r2 uintptr, err Errno) {\n",
		fmt.Sprintf(takeSyscall, "a4, a5, a6")),
	after("net/dial.go", "func (d *Dialer) DialContext(ctx context.Context, network, address string) (Conn, error) {\n",
		"\tif SimDial != nil {\n\t\tctx, cancel := d.dialCtx(ctx)\n\t\tdefer cancel()\n\t\treturn SimDial(ctx, network, address)\n\t}\n"),
	before("net/dial.go", "// DialContext connects to the address on the named network using\n",
		"// SimDial replaces every dial.\nvar SimDial func(ctx context.Context, network, address string) (Conn, error)\n\n"),
}

// Simulate adds the simulator's edits of the Go standard library to the overlay. goroot is the Go
// installation to edit, and version is its release.
func (o *Overlay) Simulate(goroot, version string) error {
	if err := o.editLibrary(filepath.Join(goroot, "src"), version); err != nil {
		return fmt.Errorf("the simulator does not fit %s: %w\nRun it with %s (for example, GOTOOLCHAIN=%[3]s.5), "+
			"or port the edits in tests/internal/whole/overlay/library.go", version, err, Release)
	}
	return nil
}

func (o *Overlay) editLibrary(src, version string) error {
	if !strings.HasPrefix(version, Release+".") {
		return fmt.Errorf("its edits of the Go runtime are written for %s", Release)
	}
	for _, e := range libraryEdits {
		if err := o.replace(filepath.Join(src, e.file), e.old, e.new, 1); err != nil {
			return err
		}
	}
	o.Add(filepath.Join(src, "runtime", "sim.go"), runtimeSource)
	o.Add(filepath.Join(src, "syscall", "sim_linux.go"), syscallSource)
	// The runtime updates its caches for type switches and type assertions at random, which
	// allocates memory. Make that choice deterministic.
	return o.replace(filepath.Join(src, "runtime", "iface.go"), "if cheaprand()&", "if uint32(simNext(&sim.outside))&", 4)
}
