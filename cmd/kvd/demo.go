package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/signal"
	"runtime"
	"slices"
	"strings"
	"syscall"
	"time"
)

const demoUsage = `Usage:

  kvd demo [--data-dir DIR]
    Start a three-member cluster on free ports of this machine. Ctrl-C stops it.

  --data-dir ''
    Directory for the members' data. A later start with the same directory reuses the data and ports. By default, the
    data is stored in a temporary directory and deleted on exit.
`

const (
	// demoRestartDelay is how long a killed member stays down, so that the user can inspect the
	// cluster without it.
	demoRestartDelay = 30 * time.Second
	// demoStopTimeout is how long the members may take to stop before they are killed. Each member
	// allows itself stopTimeout.
	demoStopTimeout = stopTimeout + 5*time.Second
)

// demo is a local three-member cluster for trying out kvd.
//
// Each member is a separate process of this binary, so the user can kill one by its PID while the
// other two continue. Memory use, logs and failover times are those of a real cluster, and each
// member's command line in ps also works without the demo.
//
// The goroutine of run starts the members and owns the state. It is locked to one thread, because
// the kernel stops a member when the thread that started it exits. So no member outlives this
// process.
type demo struct {
	out     io.Writer
	binary  string
	environ []string
	layout  *demoLayout
	absence time.Duration

	members []*demoMember
	events  chan demoEvent
}

// runDemo runs "kvd demo" and returns the exit code.
func runDemo(p *invocation) int {
	flags := flag.NewFlagSet("kvd demo", flag.ContinueOnError)
	flags.SetOutput(io.Discard)
	dir := flags.String("data-dir", "", "")
	err := flags.Parse(p.args[1:])
	switch {
	case errors.Is(err, flag.ErrHelp):
		_, err := io.WriteString(p.stdout, demoUsage)
		return exitWith(exitStopped, err)
	case err == nil && flags.NArg() > 0:
		err = fmt.Errorf("%q is not a valid flag", flags.Arg(0))
	}
	if err != nil {
		fmt.Fprintf(p.stderr, "kvd demo: %v\n\n%s", err, demoUsage)
		return exitUsage
	}

	layout, err := openDemoLayout(*dir)
	if err != nil {
		fmt.Fprintf(p.stderr, "kvd demo: %v\n", err)
		return exitFailed
	}
	defer func() {
		if err := layout.close(); err != nil {
			fmt.Fprintf(p.stderr, "kvd demo: removing the data: %v\n", err)
		}
	}()
	binary, err := os.Executable()
	if err != nil {
		fmt.Fprintf(p.stderr, "kvd demo: finding this program to start the members: %v\n", err)
		return exitFailed
	}
	d := &demo{out: p.stdout, binary: binary, environ: p.environ, layout: layout, absence: demoRestartDelay}

	// Stop the demo on SIGHUP too, which is sent when the terminal is closed. Catch SIGPIPE, so
	// that a closed output pipe (as after Ctrl-C in a pipeline) does not kill this process before
	// it has cleaned up.
	hangup, pipe := make(chan os.Signal, 1), make(chan os.Signal, 1)
	signal.Notify(hangup, syscall.SIGHUP)
	signal.Notify(pipe, syscall.SIGPIPE)
	defer signal.Stop(hangup)
	defer signal.Stop(pipe)
	return d.run(p.signals, hangup)
}

// run starts the members, prints instructions, and stops the members on a signal.
func (d *demo) run(signals, hangup <-chan os.Signal) int {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	d.events = make(chan demoEvent)
	fmt.Fprintln(d.out, "Starting three members...")
	for _, place := range d.layout.Members {
		m := &demoMember{demoPlace: place}
		d.members = append(d.members, m)
		if err := d.start(ctx, m); err != nil {
			fmt.Fprintf(d.out, "%s failed to start: %v\n", m.Name, err)
		}
	}
	if d.running() < len(d.members) {
		d.stop(signals)
		return exitFailed
	}
	greeted := false
	for {
		select {
		case e := <-d.events:
			d.happened(ctx, e, greeted)
			if d.running() == 0 && !greeted {
				return exitFailed
			}
			if !greeted && d.allStarted() {
				greeted = true
				d.greet()
			}
		case <-signals:
			return d.stop(signals)
		case <-hangup:
			return d.stop(signals)
		}
	}
}

// happened handles an event of a demo member: it became ready, exited, or is due for a restart.
func (d *demo) happened(ctx context.Context, e demoEvent, greeted bool) {
	m := e.member
	switch e.kind {
	case demoReady:
		m.ready = true
		if greeted {
			fmt.Fprintf(d.out, "%s is back, with pid %d.\n", m.Name, m.pid)
		}
	case demoEnded:
		served := m.ready
		m.pid, m.ready = 0, false
		if !served {
			fmt.Fprintf(d.out, "%s exited before it was ready (%v). The end of its log, %s:\n%s", m.Name, e.cause, shellQuote(m.log), logTail(m.log))
			return
		}
		fmt.Fprintf(d.out, "%s exited (%v). It restarts in %v.\n", m.Name, e.cause, d.absence)
		time.AfterFunc(d.absence, func() { d.tell(ctx, demoEvent{member: m, kind: demoDue}) })
	case demoDue:
		if err := d.start(ctx, m); err != nil {
			fmt.Fprintf(d.out, "%s failed to restart: %v\n", m.Name, err)
		}
	}
}

// running counts the members with a process.
func (d *demo) running() int {
	n := 0
	for _, m := range d.members {
		if m.pid != 0 {
			n++
		}
	}
	return n
}

// allStarted reports whether every member is serving or has failed.
func (d *demo) allStarted() bool {
	return !slices.ContainsFunc(d.members, func(m *demoMember) bool { return m.pid != 0 && !m.ready })
}

// stop stops all members at once, gracefully unless a second signal arrives.
func (d *demo) stop(signals <-chan os.Signal) int {
	fmt.Fprintln(d.out, "\nStopping...")
	d.signal(syscall.SIGTERM)
	late := time.NewTimer(demoStopTimeout)
	defer late.Stop()
	code := exitStopped
	for d.running() > 0 {
		select {
		case e := <-d.events:
			if e.kind == demoEnded {
				e.member.pid = 0
			}
		case second := <-signals:
			if number, ok := second.(syscall.Signal); ok {
				code = 128 + int(number)
			}
			d.signal(syscall.SIGKILL)
		case <-late.C:
			code = exitFailed
			d.signal(syscall.SIGKILL)
		}
	}
	return code
}

func (d *demo) signal(s syscall.Signal) {
	for _, m := range d.members {
		if m.pid != 0 {
			_ = m.process.Signal(s) // fails only if the process has already exited
		}
	}
}

// greet prints the demo's members and some commands to try. The printed commands have no trailing
// "# ..." comments, because some shells would treat a pasted comment as arguments.
func (d *demo) greet() {
	var endpoints, table strings.Builder
	// The instructions suggest killing a member to try failover. Use the last running member for
	// that, and link to the web console of the first.
	victim, page, tenant := d.members[0], "", ""
	for _, m := range d.members {
		if endpoints.Len() > 0 {
			endpoints.WriteByte(',')
		}
		endpoints.WriteString(m.clientAddress())
		if !m.ready {
			fmt.Fprintf(&table, "  %s  %-15s  not running\n", m.Name, m.clientAddress())
			continue
		}
		victim = m
		if page == "" {
			page, tenant = m.clientAddress(), tenantAdvice(m.TenantPort)
		}
		fmt.Fprintf(&table, "  %s  %-15s  pid %d\n", m.Name, m.clientAddress(), m.pid)
	}
	kept := "and is deleted on exit"
	if !d.layout.temporary {
		kept = "and is kept for the next start"
	}
	path := ""
	if dir := clientDir(d.binary); dir != "" {
		path = "  export PATH=" + shellQuote(dir) + ":$PATH\n"
	}
	fmt.Fprintf(d.out, `
A kvd cluster is running. Its data is in %s %s.

%s
Paste into another terminal:

%s  export ETCDCTL_ENDPOINTS=%s
  kvctl put hello world
  kvctl get hello

Delete the key and undo that. If the history shows another revision for the put, use it instead of 2:

  kvctl del hello
  kvctl history hello
  kvctl undo hello --to-rev 2 --yes
  kvctl get hello

Split the key space into two shards at the key m, and check the cluster's health:

  kvctl shard split m
  kvctl status
%s
Open the web console:

  http://%s/console/

Kill a member and check again. The other two keep serving, and it restarts after %v:

  kill -9 %d

Ctrl-C ends the demo.
`, shellQuote(d.layout.dir), kept, &table, path, &endpoints, tenant, page, d.absence, victim.pid)
}

// tenantAdvice returns the demo's instructions for creating a tenant. port is the port that the
// first tenant will get on a member. The instructions set the endpoint with ETCDCTL_ENDPOINTS,
// because etcdctl rejects --endpoints if that variable is already exported.
func tenantAdvice(port int) string {
	if port == 0 {
		return ""
	}
	return fmt.Sprintf(`
Create a tenant, an isolated etcd on the same members, and write to it (etcdctl works too):

  kvctl tenant create team-a
  ETCDCTL_ENDPOINTS=127.0.0.1:%d kvctl put hello tenant
`, port)
}
