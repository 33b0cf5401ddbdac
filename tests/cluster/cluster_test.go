package cluster

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/internal/timeutil"
)

// The tests run their own test binary as a fake cluster member. The environment variable roleEnv
// tells TestMain which of these behaviors to run.
const (
	roleEnv     = "CLUSTER_TEST_ROLE"
	memberRole  = "member" // serves /health and exits on SIGTERM
	failingRole = "doomed" // prints a message and exits with an error
	parentRole  = "parent" // starts a member and panics
)

func TestMain(m *testing.M) {
	switch os.Getenv(roleEnv) {
	case memberRole:
		os.Exit(runFakeMember())
	case failingRole:
		fmt.Println("this member has a reason to fail")
		os.Exit(3)
	case parentRole:
		runPanickingParent()
	}
	os.Exit(m.Run())
}

func runFakeMember() int {
	for _, e := range os.Environ() {
		if strings.HasPrefix(e, "ETCD_") || strings.HasPrefix(e, "KVD_") {
			fmt.Println("leaked", e)
			return 1
		}
	}
	var address, data string
	for _, a := range os.Args[1:] {
		if v, ok := strings.CutPrefix(a, "--listen-client-urls="); ok {
			u, err := url.Parse(v)
			if err != nil {
				return 1
			}
			address = u.Host
		}
		if v, ok := strings.CutPrefix(a, "--data-dir="); ok {
			data = v
		}
	}
	if err := os.MkdirAll(data, 0o700); err != nil {
		return 1
	}
	http.HandleFunc("/health", func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, `{"health":"true","reason":""}`) })
	go http.ListenAndServe(address, nil)
	stop := make(chan os.Signal, 1)
	signal.Notify(stop, syscall.SIGTERM)
	fmt.Println(readyText)
	<-stop
	return 0
}

func runPanickingParent() {
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	defer cancel()
	c, err := Start(ctx, memberOptions())
	if err != nil {
		fmt.Println(err)
		os.Exit(1)
	}
	fmt.Println("pid", c.Members[0].Pid(), c.Dir)
	panic("the test that uses the cluster fails badly")
}

func memberOptions() Options {
	return Options{Binary: os.Args[0], Env: []string{roleEnv + "=" + memberRole}}
}

func testContext(t *testing.T) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	t.Cleanup(cancel)
	return ctx
}

func TestMembersCanBeStartedRestartedKilledAndStopped(t *testing.T) {
	t.Setenv("ETCD_NAME", "leaks")
	o := memberOptions()
	o.Members = 3
	c, err := Start(testContext(t), o)
	require.NoError(t, err)
	defer c.Close()
	if n := len(c.Pids()); n != 3 {
		t.Errorf("%d processes", n)
	}
	seen := map[string]bool{}
	for _, m := range c.Members {
		seen[m.ClientURL], seen[m.PeerURL] = true, true
		if !strings.Contains(strings.Join(m.Args(), " "), "--initial-cluster=m1="+c.Members[0].PeerURL+",m2=") {
			t.Errorf("flags %q", m.Args())
		}
	}
	if len(seen) != 6 {
		t.Errorf("three members have %d addresses", len(seen))
	}
	m := c.Members[1]
	if err := m.Start(); err == nil {
		t.Error("a running member was started again")
	}
	if rss, err := c.RSS(); err != nil || rss < 1<<20 {
		t.Errorf("memory %d, %v", rss, err)
	}
	old := m.Pid()
	require.NoError(t, m.Restart(testContext(t)))
	if m.Pid() == old {
		t.Error("the process is the same after a restart")
	}
	require.NoError(t, m.Kill())
	if m.Running() || len(c.Pids()) != 2 {
		t.Error("a killed member runs")
	}
	if err := m.Health(testContext(t)); err == nil {
		t.Error("a killed member is healthy")
	}
	require.NoError(t, c.StartAll(testContext(t)))
	require.NoError(t, c.StopAll(testContext(t)))
	assert.NoError(t, m.Process().Err(), "the member did not end in an orderly way")
	require.NoError(t, c.Close())
	if _, err := os.Stat(c.Dir); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("the directory is left: %v", err)
	}
}

func TestStopTimesOutWhileMemberProcessIsPaused(t *testing.T) {
	c, err := Start(testContext(t), memberOptions())
	require.NoError(t, err)
	defer c.Close()
	m := c.Members[0]
	require.NoError(t, m.Pause())
	short, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
	defer cancel()
	if err := m.Stop(short); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("stopping a frozen member: %v", err)
	}
	require.NoError(t, m.Resume())
	assert.NoError(t, m.Stop(testContext(t)))
}

func TestStartErrorIncludesTheLogIfAMemberExits(t *testing.T) {
	o := memberOptions()
	o.Env = []string{roleEnv + "=" + failingRole}
	_, err := Start(testContext(t), o)
	if err == nil || !strings.Contains(err.Error(), "this member has a reason to fail") || !strings.Contains(err.Error(), "exit status 3") {
		t.Errorf("got %v", err)
	}
}

// No member keeps running after the program that started the cluster panics.
func TestMemberProcessesExitWhenParentProcessPanics(t *testing.T) {
	cmd := exec.CommandContext(testContext(t), os.Args[0])
	cmd.Env = append(os.Environ(), roleEnv+"="+parentRole)
	out, err := cmd.CombinedOutput()
	if err == nil {
		t.Fatalf("the parent did not panic:\n%s", out)
	}
	f := strings.Fields(string(out))
	if len(f) < 3 || f[0] != "pid" {
		t.Fatalf("%v\n%s", err, out)
	}
	defer os.RemoveAll(f[2])
	pid, err := strconv.Atoi(f[1])
	require.NoError(t, err)
	for range timeutil.Every(testContext(t), pollInterval) {
		// A zombie process, which init has not reaped yet, does not count as running.
		stat, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
		if err != nil || strings.Contains(string(stat), ") Z ") {
			return
		}
	}
	t.Fatalf("process %d runs on", pid)
}

func TestLogReaderFindsTextSplitAcrossReads(t *testing.T) {
	path := filepath.Join(t.TempDir(), "log")
	require.NoError(t, os.WriteFile(path, []byte("an old needle\n"), 0o600))
	r, err := openLog(path, 14)
	require.NoError(t, err)
	defer r.close()
	f, err := os.OpenFile(path, os.O_APPEND|os.O_WRONLY, 0)
	require.NoError(t, err)
	defer f.Close()
	for i, part := range []string{"", "some nee", strings.Repeat("x", 100<<10) + "need", "le\n"} {
		_, err := f.WriteString(part)
		require.NoError(t, err)
		found, err := r.find([]byte("needle"))
		if err != nil || found != (i == 3) {
			t.Errorf("after part %d: %v, %v", i, found, err)
		}
	}
}

func TestCPUTimeIncreasesWhileProcessComputes(t *testing.T) {
	before, err := CPUTime(os.Getpid())
	require.NoError(t, err)
	busy, total, err := MachineCPU()
	if err != nil || busy > total || total == 0 {
		t.Fatalf("machine: %v of %v, %v", busy, total, err)
	}
	var x uint64
	for ctx := testContext(t); ; {
		for i := range uint64(10_000_000) {
			x += i * x
		}
		now, err := CPUTime(os.Getpid())
		require.NoError(t, err)
		if now > before {
			break
		}
		if ctx.Err() != nil {
			t.Fatalf("CPU time stays at %v while computing %d", now, x)
		}
	}
	if _, err := CPUTime(1 << 30); err == nil {
		t.Error("CPU time of no process")
	}
}

func TestNewCertsWritesLoadableClientCertificate(t *testing.T) {
	c, err := NewCerts(t.TempDir())
	require.NoError(t, err)
	conf, err := c.ClientConfig()
	if err != nil || len(conf.Certificates) != 1 {
		t.Fatalf("%v, %v", conf, err)
	}
	if _, err := NewCerts(filepath.Join(t.TempDir(), "none")); err == nil {
		t.Error("certificates were written to a directory that is not there")
	}
}
