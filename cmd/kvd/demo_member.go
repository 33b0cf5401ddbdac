package main

import (
	"context"
	"errors"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/kvd-io/kvd/internal/timeutil"
)

// demoMember is a member of the demo, running or not.
type demoMember struct {
	demoPlace
	// log is the path of the member's log file.
	log string
	// pid is 0 while the member is not running. ready is set once it serves clients.
	pid     int
	ready   bool
	process *os.Process
}

// demoEvent is a change in a member's state.
type demoEvent struct {
	member *demoMember
	kind   demoEventKind
	// cause says how the process ended.
	cause error
}

type demoEventKind int

const (
	demoReady demoEventKind = iota // the member serves clients
	demoEnded                      // the member's process has exited
	demoDue                        // the member is due for a restart
)

func (d *demo) tell(ctx context.Context, e demoEvent) {
	select {
	case d.events <- e:
	case <-ctx.Done():
	}
}

// start starts a member's process. From then on, d.events reports when the member becomes ready and
// when it exits.
func (d *demo) start(ctx context.Context, m *demoMember) error {
	m.log = filepath.Join(d.layout.dir, m.Name+".log")
	log, err := os.OpenFile(m.log, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	defer log.Close()
	cmd := exec.Command(d.binary, d.layout.args(m.demoPlace)...)
	cmd.Env = withoutSettings(d.environ)
	cmd.Stdout, cmd.Stderr = log, log
	cmd.SysProcAttr = memberAttributes()
	if err := cmd.Start(); err != nil {
		return err
	}
	m.process, m.pid = cmd.Process, cmd.Process.Pid
	life, ended := context.WithCancelCause(ctx)
	go func() {
		err := cmd.Wait()
		if err == nil {
			err = errors.New("stopped")
		}
		ended(err)
	}()
	url := "http://" + m.clientAddress() + "/readyz"
	go func() {
		if serves(life, url) {
			d.tell(ctx, demoEvent{member: m, kind: demoReady})
		}
		<-life.Done()
		d.tell(ctx, demoEvent{member: m, kind: demoEnded, cause: context.Cause(life)})
	}()
	return nil
}

// serves polls a member's readiness URL until it returns 200 OK, and returns false if the member
// exits first. An open port would not prove readiness, because a member opens its port before it
// serves requests.
func serves(life context.Context, url string) bool {
	client := &http.Client{Transport: &http.Transport{DisableKeepAlives: true}} // ignores HTTP_PROXY
	for range timeutil.Every(life, 50*time.Millisecond) {
		request, err := http.NewRequestWithContext(life, http.MethodGet, url, nil)
		if err != nil {
			return false
		}
		if answer, err := client.Do(request); err == nil {
			_ = answer.Body.Close() // the body is not read
			if answer.StatusCode == http.StatusOK {
				return true
			}
		}
	}
	return false
}

// withoutSettings removes the variables that would configure the members, so that the demo behaves
// the same everywhere.
func withoutSettings(environ []string) []string {
	return slices.DeleteFunc(slices.Clone(environ), func(entry string) bool {
		return strings.HasPrefix(entry, "ETCD_") || strings.HasPrefix(entry, "KVD_") || strings.HasPrefix(entry, "NOTIFY_SOCKET=")
	})
}

// logTail returns the fatal error at the end of a member's log. If there is none, for example after
// a panic, it returns the last 8 KiB of the log.
func logTail(path string) string {
	f, err := os.Open(path)
	if err != nil {
		return err.Error() + "\n"
	}
	defer f.Close()
	const most = 8 << 10
	if size, err := f.Seek(0, io.SeekEnd); err == nil {
		_, _ = f.Seek(max(0, size-most), io.SeekStart) // if Seek fails, the read below returns nothing
	}
	content, err := io.ReadAll(io.LimitReader(f, most))
	if err != nil {
		return err.Error() + "\n"
	}
	lines := strings.SplitAfter(strings.TrimRight(string(content), "\n")+"\n", "\n")
	lines = lines[:len(lines)-1] // drop the empty string after the last newline
	first := len(lines)
	for first > 0 && strings.HasPrefix(lines[first-1], "kvd: ") {
		first--
	}
	if first == len(lines) {
		first = 0
	}
	return strings.Join(lines[first:], "")
}
