package testcluster

import (
	"context"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/internal/testutil"
)

// S3Bucket is the only bucket of an S3 server, and S3Region is its region.
const S3Bucket, S3Region = "backups", "us-east-1"

const s3KeyID, s3Secret = "kvd-test", "kvd-test-secret"

const s3Identities = `{"identities": [{"name": "kvd", "actions": ["Admin", "Read", "Write", "List"],
  "credentials": [{"accessKey": "` + s3KeyID + `", "secretKey": "` + s3Secret + `"}]}]}`

// S3 is a SeaweedFS server that can be stopped and started again.
type S3 struct {
	binary, dir string
	ports       []string
	process     *exec.Cmd
}

// StartS3 starts an S3 server with an empty bucket. It puts the credentials into the
// environment, for this process and its child processes.
func StartS3(t *testing.T) *S3 {
	t.Helper()
	binary := os.Getenv("KVD_TEST_SEAWEEDFS")
	if binary == "" {
		t.Skip("KVD_TEST_SEAWEEDFS names no S3 server: see make test-archive")
	}
	w := &S3{binary: binary, dir: t.TempDir()}
	for range 8 {
		port, err := testutil.ReservePort()
		require.NoError(t, err)
		t.Cleanup(port.Release)
		w.ports = append(w.ports, strconv.Itoa(port.Number))
	}
	require.NoError(t, os.WriteFile(filepath.Join(w.dir, "identities.json"), []byte(s3Identities), 0o600))
	require.NoError(t, os.Mkdir(filepath.Join(w.dir, "data"), 0o700))
	for name, value := range map[string]string{
		"AWS_ACCESS_KEY_ID": s3KeyID, "AWS_SECRET_ACCESS_KEY": s3Secret, "AWS_SESSION_TOKEN": "",
		"AWS_SHARED_CREDENTIALS_FILE": filepath.Join(w.dir, "none"), "NO_PROXY": "127.0.0.1",
	} {
		t.Setenv(name, value)
	}
	w.Start(t)
	t.Cleanup(w.Stop)
	// A bucket is a directory of the filer. Not all modules that import this package have an S3
	// client.
	awaitSuccess(t, http.MethodPost, "http://127.0.0.1:"+w.ports[6]+"/buckets/"+S3Bucket+"/")
	awaitSuccess(t, http.MethodGet, w.Endpoint()+"/status")
	return w
}

// awaitSuccess repeats a request without a body until it succeeds.
func awaitSuccess(t *testing.T, method, url string) {
	t.Helper()
	Eventually(t, func(ctx context.Context) error {
		req, err := http.NewRequestWithContext(ctx, method, url, nil)
		if err != nil {
			return err
		}
		resp, err := http.DefaultClient.Do(req)
		if err != nil {
			return err
		}
		defer resp.Body.Close()
		if resp.StatusCode >= http.StatusMultipleChoices {
			return fmt.Errorf("%s %s: %s", method, url, resp.Status)
		}
		return nil
	})
}

// Start starts the server with the data that it had.
func (w *S3) Start(t *testing.T) {
	t.Helper()
	log, err := os.OpenFile(filepath.Join(w.dir, "log"), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	require.NoError(t, err)
	defer log.Close()
	args := []string{"-logtostderr", "server", "-ip=127.0.0.1", "-ip.bind=127.0.0.1", "-dir=" + filepath.Join(w.dir, "data"), "-master.telemetry=false",
		"-master.volumeSizeLimitMB=64", "-volume.max=0", "-filer", "-s3", "-s3.port.iceberg=0", "-s3.config=" + filepath.Join(w.dir, "identities.json"),
		"-filer.localSocket=" + filepath.Join(w.dir, "filer.sock"), "-s3.localSocket=" + filepath.Join(w.dir, "s3.sock")}
	for i, name := range []string{
		"s3.port", "s3.port.grpc", "master.port", "master.port.grpc", "volume.port", "volume.port.grpc", "filer.port", "filer.port.grpc",
	} {
		args = append(args, fmt.Sprintf("-%s=%s", name, w.ports[i]))
	}
	w.process = exec.Command(w.binary, args...)
	w.process.Dir, w.process.Stdout, w.process.Stderr = w.dir, log, log
	w.process.Env = append(os.Environ(), "HOME="+w.dir)
	w.process.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	require.NoError(t, w.process.Start())
}

// Stop kills the server, as in a crash. Its stored data is kept.
func (w *S3) Stop() {
	if w.process != nil {
		_ = w.process.Process.Kill() // it may have ended
		_ = w.process.Wait()
		w.process = nil
	}
}

// Endpoint returns the URL of the server's S3 API.
func (w *S3) Endpoint() string { return "http://127.0.0.1:" + w.ports[0] }
