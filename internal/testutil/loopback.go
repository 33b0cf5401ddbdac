package testutil

import (
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"syscall"
	"testing"
)

// The range of ports that tests can reserve. It is below Linux's ephemeral ports (32768 and up),
// because a member that is killed and restarted must find its port free. The hundred ports before
// firstPort are left to etcd's own tests: see tests/etcd.
const (
	firstPort = 20100
	lastPort  = 31999
)

// Port is a reserved loopback port. A file lock keeps other test processes from choosing it, even
// while it is unbound.
type Port struct {
	Number int
	lock   *os.File
}

// Release lets others choose the port.
func (p *Port) Release() {
	if p.lock != nil {
		p.lock.Close()
		p.lock = nil
	}
}

// ReservePort finds a free port that no other test process will choose until it is released.
func ReservePort() (*Port, error) {
	row, err := ReservePorts(1)
	if err != nil {
		return nil, err
	}
	return row[0], nil
}

// ReservePorts reserves n consecutive ports.
func ReservePorts(n int) ([]*Port, error) {
	dir := filepath.Join(os.TempDir(), fmt.Sprintf("kvd-test-ports-%d", os.Getuid()))
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, fmt.Errorf("reserving a port: %w", err)
	}
	var err error
	for range 1000 {
		var row []*Port
		for first := firstPort + rand.IntN(lastPort-firstPort+2-n); len(row) < n; {
			var p *Port
			if p, err = hold(dir, first+len(row)); err != nil {
				break
			}
			row = append(row, p)
		}
		if len(row) == n {
			return row, nil
		}
		for _, p := range row {
			p.Release()
		}
	}
	return nil, fmt.Errorf("no %d free loopback ports in a row between %d and %d found: %w", n, firstPort, lastPort, err)
}

func hold(dir string, number int) (*Port, error) {
	lock, err := os.OpenFile(filepath.Join(dir, strconv.Itoa(number)), os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return nil, err
	}
	var l net.Listener
	if err = syscall.Flock(int(lock.Fd()), syscall.LOCK_EX|syscall.LOCK_NB); err == nil {
		l, err = net.Listen("tcp", fmt.Sprintf("127.0.0.1:%d", number))
	}
	if err != nil {
		lock.Close()
		return nil, err
	}
	l.Close()
	return &Port{Number: number, lock: lock}, nil
}

// LoopbackAddress reserves a loopback port until the test ends, and returns it as host:port.
func LoopbackAddress(t testing.TB) string {
	t.Helper()
	p, err := ReservePort()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(p.Release)
	return fmt.Sprintf("127.0.0.1:%d", p.Number)
}
