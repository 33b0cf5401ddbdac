package main

import (
	"bufio"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/url"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

const (
	// firstPort is the client port that etcd's tests assign to a cluster's first member.
	//
	// On each member, the tenant under test listens on the assigned client port, so the host
	// cluster needs another port. It uses the assigned port plus hostOffset. That port is free,
	// because etcd's tests reserve it for a second listener.
	firstPort  = 20000
	hostOffset = 4
	domain     = "kvd.test"
	tested     = "tested"
	readyLine  = "ready to serve client requests"
)

// member describes one kvd process.
type member struct {
	args    []string
	dataDir string
	// port is the client port of the tenant under test, and host is the client address of the host
	// cluster.
	port     int
	host     string
	secure   bool
	settings *kvdpb.TenantSettings
}

func main() {
	// kvd is started with Pdeathsig, so it is killed when the OS thread that started it exits. Keep
	// that thread alive.
	runtime.LockOSThread()
	err := run(os.Args[1:])
	if exit, ok := errors.AsType[*exec.ExitError](err); ok {
		os.Exit(exit.ExitCode())
	} else if err != nil {
		fmt.Fprintln(os.Stderr, "tenantetcd:", err)
		os.Exit(1)
	}
}

func run(args []string) error {
	kvd := filepath.Join(filepath.Dir(os.Args[0]), "kvd")
	if slices.Contains(args, "--version") {
		return syscall.Exec(kvd, append([]string{kvd}, args...), os.Environ())
	}
	m, err := memberOf(args)
	if err != nil {
		return err
	}
	cmd := exec.Command(kvd, m.args...)
	cmd.SysProcAttr, cmd.Stdout = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}, os.Stdout
	log, err := cmd.StderrPipe()
	if err != nil {
		return err
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if err := cmd.Start(); err != nil {
		return err
	}
	context.AfterFunc(ctx, func() { _ = cmd.Process.Signal(syscall.SIGTERM) }) // it may have ended
	lines := bufio.NewScanner(log)
	lines.Buffer(nil, 16<<20)
	for lines.Scan() {
		if line := lines.Text(); strings.Contains(line, readyLine) {
			go m.serve(ctx, line)
		} else {
			fmt.Fprintln(os.Stderr, line)
		}
	}
	return cmd.Wait()
}

// memberOf converts etcd's command-line flags into the configuration of a kvd process. The client
// port and the storage quota become settings of the tenant under test. All other flags are passed
// on to kvd, except for --trusted-ca-file.
func memberOf(args []string) (*member, error) {
	m := &member{settings: &kvdpb.TenantSettings{Port: new(true)}}
	for i := 0; i < len(args); i++ {
		switch name, value, _ := strings.Cut(args[i], "="); name {
		case "--listen-client-urls", "--advertise-client-urls":
			u, err := url.Parse(value)
			if err == nil {
				m.port, err = strconv.Atoi(u.Port())
			}
			if err != nil {
				return nil, fmt.Errorf("%s: %w", name, err)
			}
			if strings.HasPrefix(u.Scheme, "unix") {
				return nil, fmt.Errorf("%s: a tenant has no Unix socket", name)
			}
			m.host, m.secure = net.JoinHostPort(u.Hostname(), strconv.Itoa(m.port+hostOffset)), u.Scheme == "https"
			m.args = append(m.args, name+"="+u.Scheme+"://"+m.host)
		case "--quota-backend-bytes":
			n, err := strconv.ParseUint(value, 10, 64)
			if err != nil {
				return nil, fmt.Errorf("%s: %w", name, err)
			}
			m.settings.Bytes = &n
		case "--trusted-ca-file": // it is that of the peers as well, which no tenant may have
			i++
		case "--data-dir":
			m.dataDir = value
			fallthrough
		default:
			m.args = append(m.args, args[i])
		}
	}
	// etcd's tests enable authentication in the tenant, and the host cluster has none.
	m.args = append(m.args, "--tenant-allow-host-access", "--tenant-domain="+domain, fmt.Sprintf("--tenant-ports=%d-%[1]d", m.port))
	return m, nil
}

// dial connects to the named tenant, or to the host cluster if name is empty.
func (m *member) dial(name string) (*grpc.ClientConn, error) {
	authority, creds := m.host, insecure.NewCredentials()
	if name != "" {
		authority = name + "." + domain
	}
	if m.secure {
		creds = credentials.NewTLS(&tls.Config{InsecureSkipVerify: true})
	}
	return grpc.NewClient("passthrough:///"+m.host, grpc.WithAuthority(authority), grpc.WithTransportCredentials(creds))
}

// serve waits until the tenant under test serves on this member, and then prints the given log
// line, which signals readiness. The cluster's first member also creates that tenant, and afterward
// runs the neighboring tenants.
func (m *member) serve(ctx context.Context, line string) {
	first, err := m.dial("")
	if err != nil {
		complain(ctx, err)
		return
	}
	defer first.Close()
	admin := kvdpb.NewTenantAdminClient(first)
	status, err := pb.NewMaintenanceClient(first).Status(ctx, &pb.StatusRequest{})
	complain(ctx, err)
	for ; ctx.Err() == nil; timeutil.Sleep(ctx, 20*time.Millisecond) {
		list, err := admin.List(ctx, &kvdpb.TenantListRequest{})
		i := slices.IndexFunc(list.GetTenants(), func(t *kvdpb.TenantStatus) bool { return t.Tenant.Name == tested })
		if err == nil && i < 0 && m.port == firstPort && allStarted(ctx, first) {
			_, err = admin.Create(ctx, &kvdpb.TenantCreateRequest{Name: tested, Settings: m.settings})
			complain(ctx, err)
		}
		if i >= 0 && servesOn(list.Tenants[i], status.GetHeader().GetMemberId()) {
			break
		}
	}
	fmt.Fprintln(os.Stderr, line)
	if m.port == firstPort {
		m.neighbours(ctx, admin)
	}
}

func allStarted(ctx context.Context, first *grpc.ClientConn) bool {
	list, err := pb.NewClusterClient(first).MemberList(ctx, &pb.MemberListRequest{})
	return err == nil && !slices.ContainsFunc(list.Members, func(m *pb.Member) bool { return len(m.ClientURLs) == 0 })
}

// servesOn reports whether the tenant can be reached through host. If the host has a member of the
// tenant, that member must be serving. Otherwise the host forwards clients to the tenant's members,
// and all of them must be serving.
func servesOn(t *kvdpb.TenantStatus, host uint64) bool {
	all := true
	for _, seat := range t.Seats {
		if seat.Host == host {
			return seat.Report.GetServing()
		}
		all = all && seat.Report.GetServing()
	}
	return all
}

func complain(ctx context.Context, err error) {
	if err != nil && ctx.Err() == nil {
		fmt.Fprintln(os.Stderr, "tenantetcd:", err)
	}
}
