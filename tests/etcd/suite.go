package main

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sync/errgroup"
)

// suite is etcd's tests, built and ready to run.
type suite struct {
	bin  string // etcd, etcdctl, etcdutl, common.test
	logs string
	// work is the directory that holds fixtures/ and one working directory for each test. The
	// members that a test starts inherit the test's working directory. That directory therefore
	// identifies them among all processes on the machine.
	work string
	// apart is set if each test runs in its own network namespace.
	apart bool
}

// testTimeout aborts a test that hangs. The longest tests have many subtests and take a few
// minutes.
const testTimeout = 5 * time.Minute

const (
	testsModule  = "go.etcd.io/etcd/tests/v3"
	testsPackage = testsModule + "/common"
)

// build builds etcdctl, etcdutl and etcd's test binary, and prepares the working directory. Go's
// build cache makes later runs fast.
func build(ctx context.Context, o *options) (*suite, error) {
	kvd, err := filepath.Abs(o.kvd)
	if err != nil {
		return nil, err
	}
	if _, err := os.Stat(kvd); err != nil {
		return nil, fmt.Errorf("the kvd binary: %w", err)
	}
	dir, err := filepath.Abs(o.dir)
	if err != nil {
		return nil, err
	}
	s := &suite{bin: filepath.Join(dir, "bin"), logs: filepath.Join(dir, "log")}
	for _, d := range []string{s.bin, s.logs} {
		if err := os.MkdirAll(d, 0o755); err != nil {
			return nil, err
		}
	}
	if err := errors.Join(s.link("etcd", kvd), s.link("kvd", kvd)); err != nil {
		return nil, err
	}
	for _, args := range [][]string{
		{"build", "-buildvcs=false", "-o", s.etcdctl(), "go.etcd.io/etcd/etcdctl/v3"},
		{"build", "-buildvcs=false", "-o", filepath.Join(s.bin, "etcdutl"), "go.etcd.io/etcd/etcdutl/v3"},
		{"test", "-c", "-buildvcs=false", "-tags", "e2e", "-o", s.test(), testsPackage},
	} {
		if out, err := exec.CommandContext(ctx, "go", args...).CombinedOutput(); err != nil {
			return nil, fmt.Errorf("go %s: %w\n%s", strings.Join(args, " "), err, out)
		}
	}
	out, err := exec.CommandContext(ctx, "go", "list", "-m", "-f", "{{.Dir}}", testsModule).Output()
	if err != nil {
		return nil, fmt.Errorf("find the module of etcd's tests: %w", err)
	}
	return s, s.furnish(strings.TrimSpace(string(out)))
}

// link creates a symbolic link to program, with the given name, in the directory of binaries that
// the tests start.
func (s *suite) link(name, program string) error {
	path := filepath.Join(s.bin, name)
	if err := os.Remove(path); err != nil && !errors.Is(err, os.ErrNotExist) {
		return err
	}
	return os.Symlink(program, path)
}

// useTenants builds tests/tenantetcd, which belongs to kvd's main module, and makes the tests start
// it as their etcd binary.
func (s *suite) useTenants(ctx context.Context) error {
	program := filepath.Join(s.bin, "tenantetcd")
	if out, err := exec.CommandContext(ctx, "go", "-C", "../..", "build", "-buildvcs=false", "-o", program, "./tests/tenantetcd").CombinedOutput(); err != nil {
		return fmt.Errorf("build tests/tenantetcd: %w\n%s", err, out)
	}
	return s.link("etcd", program)
}

// furnish creates a temporary working directory with a copy of etcd's test fixtures. The directory
// of etcd's module cannot be used, because tests create sockets in their working directory.
func (s *suite) furnish(module string) error {
	work, err := os.MkdirTemp("", "kvd-test-etcd-")
	if err != nil {
		return err
	}
	s.work = work
	return os.CopyFS(s.fixtures(), os.DirFS(filepath.Join(module, "fixtures")))
}

func (s *suite) etcdctl() string  { return filepath.Join(s.bin, "etcdctl") }
func (s *suite) test() string     { return filepath.Join(s.bin, "common.test") }
func (s *suite) fixtures() string { return filepath.Join(s.work, "fixtures") }

func (s *suite) log(m mode) string { return filepath.Join(s.logs, m.name+".log") }

func (s *suite) close() {
	if err := os.RemoveAll(s.work); err != nil {
		fmt.Fprintln(os.Stderr, "test-etcd:", err)
	}
}

func (s *suite) command(ctx context.Context, args ...string) *exec.Cmd {
	args = append([]string{"go", "tool", "test2json", "-t", s.test(), "-test.v=test2json", "-bin-dir", s.bin, "-cert-dir", s.fixtures()}, args...)
	if s.apart {
		args = inOwnNetwork(args...)
	}
	cmd := exec.CommandContext(ctx, args[0], args[1:]...)
	// Use a separate process group, so that cancellation kills the tests and every process that
	// they started.
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	cmd.Env = os.Environ()
	return cmd
}

var testName = regexp.MustCompile(`^Test\w+$`)

// list returns the names of all tests, in the order in which they run.
func (s *suite) list(ctx context.Context) ([]string, error) {
	cmd := exec.CommandContext(ctx, s.test(), "-test.list", ".", "-bin-dir", s.bin)
	cmd.Dir = s.fixtures() // the tests expect ../fixtures
	out, err := cmd.CombinedOutput()
	if err != nil {
		return nil, fmt.Errorf("list the tests: %w\n%s", err, out)
	}
	var names []string
	for line := range strings.SplitSeq(string(out), "\n") {
		if testName.MatchString(line) {
			names = append(names, line)
		}
	}
	return names, nil
}

// run runs each test once, in a separate process. In a shared process, etcd's tests skip themselves
// after one of them has leaked goroutines.
func (s *suite) run(ctx context.Context, m mode, names []string, parallel int, timeout time.Duration) (map[string]*result, error) {
	log, err := os.Create(s.log(m))
	if err != nil {
		return nil, err
	}
	defer log.Close()
	if m.onTenant {
		if err := s.useTenants(ctx); err != nil {
			return nil, err
		}
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	results := map[string]*result{}
	var mu sync.Mutex // guards results and log
	tests, ctx := errgroup.WithContext(ctx)
	tests.SetLimit(parallel)
	for _, name := range names {
		tests.Go(func() error {
			began := time.Now()
			var output bytes.Buffer
			r, err := s.try(ctx, m, name, &output)
			mu.Lock()
			defer mu.Unlock()
			if _, logErr := output.WriteTo(log); err != nil || logErr != nil {
				return errors.Join(err, logErr)
			}
			results[name] = r
			fmt.Printf("%s/%s: %s (%.1fs)\n", m.name, name, r.verdict(), time.Since(began).Seconds())
			return nil
		})
	}
	return results, tests.Wait()
}

// try runs a test in a new working directory and returns its result.
func (s *suite) try(ctx context.Context, m mode, name string, log io.Writer) (*result, error) {
	dir, err := os.MkdirTemp(s.work, "")
	if err != nil {
		return nil, err
	}
	results := map[string]*result{}
	err = s.runOne(ctx, m, name, dir, log, results)
	killMembers(dir)
	if ctx.Err() != nil {
		return nil, ctx.Err()
	}
	r := results[name]
	switch {
	case r == nil:
		return nil, fmt.Errorf("%s did not run: %w; see %s", name, err, s.log(m))
	case !r.ended:
		r.ended, r.fault = true, "ends the process"
	case err != nil && r.passed():
		r.fault = fmt.Sprintf("passes, but its process fails (%v)", err)
	}
	return r, nil
}

// runOne runs one test process and adds its outcome to results.
func (s *suite) runOne(ctx context.Context, m mode, name, dir string, log io.Writer, results map[string]*result) error {
	cmd := s.command(ctx, "-test.timeout="+testTimeout.String(), "-test.run", "^"+name+"$")
	cmd.Env = append(cmd.Env, m.env...)
	cmd.Dir = dir
	out, err := cmd.StdoutPipe()
	if err != nil {
		return err
	}
	cmd.Stderr = cmd.Stdout
	if err := cmd.Start(); err != nil {
		return err
	}
	lines := bufio.NewScanner(out)
	lines.Buffer(nil, 16<<20)
	for lines.Scan() {
		var e event
		if err := json.Unmarshal(lines.Bytes(), &e); err != nil {
			fmt.Fprintf(log, "%s\n", lines.Bytes())
			continue
		}
		if e.Action == "output" {
			fmt.Fprint(log, e.Output)
		}
		take(results, &e)
	}
	return errors.Join(lines.Err(), cmd.Wait())
}
