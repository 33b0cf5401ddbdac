package clients

import (
	"context"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/internal/testutil"
	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/testcluster"
)

// nginxConfig runs nginx as one process that writes only to its own directory.
const nginxConfig = `
daemon off;
master_process off;
pid nginx.pid;
events {}
http {
	access_log off;
	client_max_body_size 0;
	client_body_temp_path body;
	proxy_temp_path proxy;
	fastcgi_temp_path fastcgi;
	uwsgi_temp_path uwsgi;
	scgi_temp_path scgi;
	map $http_upgrade $connection_upgrade { default upgrade; "" ""; }
	server { %s }
}
`

// The contents of a server block. Their arguments are nginx's address and the member's address.
const (
	proxyPass = `listen %s;
		location / {
			proxy_pass http://%s;
			proxy_http_version 1.1;
			proxy_buffering off;
			proxy_set_header Upgrade $http_upgrade;
			proxy_set_header Connection $connection_upgrade;
		}`
	grpcPass = `listen %s http2; location / { grpc_pass grpc://%s; }`
)

// startNginx runs nginx in front of a member until the test ends, and returns nginx's address.
func startNginx(t *testing.T, server, member string) string {
	nginx, err := exec.LookPath("nginx")
	if err != nil {
		nginx, err = exec.LookPath("/usr/sbin/nginx")
	}
	require.NoError(t, err, "nginx is missing: see tests/README.md")
	dir, address := t.TempDir(), testutil.LoopbackAddress(t)
	config := filepath.Join(dir, "nginx.conf")
	require.NoError(t, os.WriteFile(config, fmt.Appendf(nil, nginxConfig, fmt.Sprintf(server, address, member)), 0o600))
	log, err := os.Create(filepath.Join(dir, "log"))
	require.NoError(t, err)
	defer log.Close()
	process, err := cluster.StartProcess(cluster.ProcessOptions{Path: nginx, Args: []string{"-p", dir, "-c", config, "-e", "stderr"}, Log: log})
	require.NoError(t, err)
	t.Cleanup(func() {
		_ = process.Signal(syscall.SIGKILL) // fails only if nginx has exited
		<-process.Exited()
		if t.Failed() {
			text, _ := os.ReadFile(log.Name())
			t.Logf("nginx:\n%s", text)
		}
	})
	testcluster.Eventually(t, func(context.Context) error {
		conn, err := net.Dial("tcp", address)
		if err != nil {
			return err
		}
		return conn.Close()
	})
	return address
}
