package cluster

import (
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"strings"
	"sync"
	"syscall"
)

// Process is one run of a program that this package started.
type Process struct {
	cmd    *exec.Cmd
	exited chan struct{}
	err    error // result of Wait, set before exited is closed
}

// ProcessOptions configure a process.
type ProcessOptions struct {
	Path string
	Args []string
	Env  []string // appended to a clean environment
	Dir  string   // working directory; empty means this process's
	Log  *os.File // receives standard output and standard error
}

var spawner struct {
	once sync.Once
	jobs chan func()
}

// spawn runs fn on a thread that lives as long as this process. The kernel sends Pdeathsig to a
// child when the thread that forked it exits, so children must not be started from a thread that
// the Go runtime may terminate.
func spawn(fn func()) {
	spawner.once.Do(func() {
		spawner.jobs = make(chan func())
		go func() {
			runtime.LockOSThread()
			for job := range spawner.jobs {
				job()
			}
		}()
	})
	done := make(chan struct{})
	spawner.jobs <- func() { defer close(done); fn() }
	<-done
}

// StartProcess starts a program that the kernel kills when this process exits for any reason.
func StartProcess(o ProcessOptions) (*Process, error) {
	cmd := exec.Command(o.Path, o.Args...)
	cmd.Dir = o.Dir
	cmd.Env = append(cleanEnvironment(), o.Env...)
	cmd.Stdout, cmd.Stderr = o.Log, o.Log
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	var err error
	spawn(func() { err = cmd.Start() })
	if err != nil {
		return nil, fmt.Errorf("starting %s: %w", o.Path, err)
	}
	p := &Process{cmd: cmd, exited: make(chan struct{})}
	go func() {
		p.err = cmd.Wait()
		close(p.exited)
	}()
	return p, nil
}

// Pid returns the process ID, even after the process has exited.
func (p *Process) Pid() int { return p.cmd.Process.Pid }

// Exited returns a channel that is closed when the process has exited and been reaped.
func (p *Process) Exited() <-chan struct{} { return p.exited }

// Err returns the result of exec.Cmd.Wait. Call it only after Exited is closed.
func (p *Process) Err() error { return p.err }

// Signal sends sig to the process. It returns os.ErrProcessDone if the process has exited.
func (p *Process) Signal(sig os.Signal) error { return p.cmd.Process.Signal(sig) }

// cleanEnvironment returns this process's environment without the variables that configure kvd,
// etcd or etcdctl, so that child processes do not inherit them.
func cleanEnvironment() []string {
	var env []string
	for _, e := range os.Environ() {
		if strings.HasPrefix(e, "ETCD_") || strings.HasPrefix(e, "KVD_") || strings.HasPrefix(e, "ETCDCTL_") {
			continue
		}
		env = append(env, e)
	}
	return env
}
