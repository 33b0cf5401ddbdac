package main

import (
	"fmt"
	"net"
	"net/http"
	"os"
	"os/signal"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// actAs is the environment variable that makes the test binary act as a demo member.
const actAs = "ACT_AS_MEMBER"

func TestMain(m *testing.M) {
	if how := os.Getenv(actAs); how != "" {
		os.Exit(actAsMember(how, os.Args[1:]))
	}
	os.Exit(m.Run())
}

// actAsMember imitates a ready member until it receives SIGTERM. In mode "deaf" it ignores SIGTERM,
// and in mode "broken" it never becomes ready.
func actAsMember(how string, args []string) int {
	signals := make(chan os.Signal, 1)
	signal.Notify(signals, syscall.SIGTERM)
	settings := make(map[string]string)
	for _, arg := range args {
		name, value, _ := strings.Cut(arg, "=")
		settings[name] = value
	}
	if how == "broken" {
		fmt.Println("this member has no mind to")
		return exitFailed
	}
	l, err := net.Listen("tcp", strings.TrimPrefix(settings["--listen-client-urls"], "http://"))
	if err != nil {
		fmt.Println(err)
		return exitFailed
	}
	go func() { _ = http.Serve(l, http.HandlerFunc(func(http.ResponseWriter, *http.Request) {})) }()
	for range signals {
		if how != "deaf" {
			return exitStopped
		}
	}
	return exitFailed
}

// screen holds a demo's output so far.
type screen struct {
	mu      sync.Mutex
	text    strings.Builder
	changed chan struct{}
}

func (s *screen) Write(p []byte) (int, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	defer func() {
		close(s.changed)
		s.changed = make(chan struct{})
	}()
	return s.text.Write(p)
}

// await waits until the output matches pattern, and returns the first capture group.
func (s *screen) await(t *testing.T, pattern string) string {
	t.Helper()
	late := time.After(time.Minute)
	for {
		s.mu.Lock()
		text, changed := s.text.String(), s.changed
		s.mu.Unlock()
		if found := regexp.MustCompile(pattern).FindStringSubmatch(text); found != nil {
			return found[len(found)-1]
		}
		select {
		case <-changed:
		case <-late:
			t.Fatalf("the screen never showed %q:\n%s", pattern, text)
		}
	}
}

// fakeDemo is a demo whose members are faked by the test binary.
type fakeDemo struct {
	*demo
	screen  *screen
	signals chan os.Signal
	code    chan int
}

func play(t *testing.T, how, dir string) *fakeDemo {
	t.Helper()
	layout, err := openDemoLayout(dir)
	require.NoError(t, err)
	binary, err := os.Executable()
	require.NoError(t, err)
	p := &fakeDemo{screen: &screen{changed: make(chan struct{})}, signals: make(chan os.Signal, 2), code: make(chan int, 1)}
	p.demo = &demo{out: p.screen, binary: binary, environ: append(os.Environ(), actAs+"="+how), layout: layout, absence: time.Millisecond}
	go func() { p.code <- p.run(p.signals, nil) }()
	return p
}

func TestDemoRestartsKilledMembers(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "kept")
	p := play(t, "member", dir)
	p.screen.await(t, `http://(127\.0\.0\.1:\d+)/console/`)
	port := p.layout.Members[0].TenantPort
	p.screen.await(t, fmt.Sprintf(`ETCDCTL_ENDPOINTS=127\.0\.0\.1:%d kvctl put`, port))
	require.Contains(t, p.layout.args(p.layout.Members[1]), fmt.Sprintf("--tenant-ports=%d-%d", port+10, port+19))
	victim := p.screen.await(t, `kill -9 (\d+)`)
	pid, err := strconv.Atoi(victim)
	require.NoError(t, err)
	require.NoError(t, syscall.Kill(pid, syscall.SIGKILL))
	p.screen.await(t, `m3 exited \(signal: killed\)`)
	p.screen.await(t, `m3 is back, with pid \d+`)

	_, err = openDemoLayout(dir)
	require.ErrorContains(t, err, "is that demo still running?")
	p.signals <- os.Interrupt
	require.Equal(t, exitStopped, <-p.code)
	again, err := openDemoLayout(dir)
	require.NoError(t, err)
	require.Equal(t, p.layout, again)
}

func TestDemoKillsMembersThatIgnoreSIGTERM(t *testing.T) {
	p := play(t, "deaf", t.TempDir())
	p.screen.await(t, "Ctrl-C")
	p.signals <- os.Interrupt
	p.screen.await(t, "Stopping")
	p.signals <- os.Interrupt
	require.Equal(t, 128+int(syscall.SIGINT), <-p.code)
}

func TestDemoReportsStartupFailure(t *testing.T) {
	p := play(t, "broken", t.TempDir())
	require.Equal(t, exitFailed, <-p.code)
	p.screen.await(t, `m2 exited before it was ready \(exit status 1\).*:\nthis member has no mind to\n`)
}

func TestDemoRejectsInvalidDirectories(t *testing.T) {
	dir := t.TempDir()
	foreign := filepath.Join(dir, "foreign")
	require.NoError(t, os.WriteFile(foreign, nil, 0o600))
	_, err := openDemoLayout(foreign)
	require.Error(t, err)
	_, err = openDemoLayout(dir)
	require.ErrorContains(t, err, `contains files that do not belong to a demo, such as "foreign"`)
	for content, want := range map[string]string{
		"":                               "unexpected end of JSON input",
		"{}":                             "lists no members",
		`{"members":[{"name":"../m1"}]}`: `invalid member name "../m1"`,
		`{"members":[{"name":"m1","client_port":99999}]}`: "99999",
	} {
		require.NoError(t, os.WriteFile(filepath.Join(dir, demoFile), []byte(content), 0o600))
		_, err = openDemoLayout(dir)
		require.ErrorContains(t, err, want)
	}
}

func TestDemoRemovesItsTemporaryDirectory(t *testing.T) {
	layout, err := openDemoLayout("")
	require.NoError(t, err)
	require.DirExists(t, layout.dir)
	require.NoError(t, layout.close())
	require.NoDirExists(t, layout.dir)
}

func TestDemoPrintsUsageForHelpAndInvalidArguments(t *testing.T) {
	h := newHarness(t)
	h.args = []string{"demo", "--help"}
	code, _ := h.run(t)
	require.Equal(t, exitStopped, code)
	require.Equal(t, demoUsage, h.stdout.String())
	for _, args := range [][]string{{"demo", "--members=5"}, {"demo", "twice"}} {
		h = newHarness(t)
		h.args = args
		code, _ = h.run(t)
		require.Equal(t, exitUsage, code)
		require.Contains(t, h.stderr.String(), demoUsage)
	}
}

func TestDemoIgnoresEnvironmentSettings(t *testing.T) {
	require.Equal(t, []string{"PATH=/bin", "GOGC=50"},
		withoutSettings([]string{"ETCD_NAME=x", "PATH=/bin", "KVD_NAME=x", "NOTIFY_SOCKET=/run/x", "GOGC=50"}))
}

func TestLogTailReturnsFatalErrorOrEndOfLog(t *testing.T) {
	path := filepath.Join(t.TempDir(), "log")
	require.Contains(t, logTail(path), "no such file")
	for log, want := range map[string]string{
		"":                                  "\n",
		"{}\nkvd: this\nkvd: and that\n":    "kvd: this\nkvd: and that\n",
		"kvd: before\npanic: now\nmain()\n": "kvd: before\npanic: now\nmain()\n",
		strings.Repeat("x", 10_000) + "\nkvd: cut off": "kvd: cut off\n",
	} {
		require.NoError(t, os.WriteFile(path, []byte(log), 0o600))
		require.Equal(t, want, logTail(path))
	}
}

func TestShellQuote(t *testing.T) {
	for path, want := range map[string]string{
		"/tmp/kvd-demo-1": "/tmp/kvd-demo-1", "": "''", "/a b": "'/a b'", "/it's": `'/it'"'"'s'`, "/a\x1b[2J": `"/a\x1b[2J"`, "/żółw": "'/żółw'",
	} {
		require.Equal(t, want, shellQuote(path))
	}
}
