package archive

import (
	"context"
	"fmt"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"syscall"
	"testing"
	"time"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"
	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/config/backuptarget"
	"github.com/kvd-io/kvd/internal/testutil"
	"github.com/kvd-io/kvd/tests/internal/testcluster"
)

const (
	keyID, secret = "kvd-test", "kvd-test-secret"
	bucketName    = "backups"
	region        = "us-east-1"
)

const identities = `{"identities": [{"name": "kvd", "actions": ["Admin", "Read", "Write", "List"],
  "credentials": [{"accessKey": "` + keyID + `", "secretKey": "` + secret + `"}]}]}`

// seaweed is an S3 server that can be stopped and started again.
type seaweed struct {
	binary, dir string
	ports       []string
	process     *exec.Cmd
}

// startSeaweed starts an S3 server with an empty bucket. It puts the credentials into the
// environment, for this process and its child processes.
func startSeaweed(t *testing.T) *seaweed {
	t.Helper()
	binary := os.Getenv("KVD_TEST_SEAWEEDFS")
	if binary == "" {
		t.Skip("KVD_TEST_SEAWEEDFS names no S3 server: see make test-archive")
	}
	w := &seaweed{binary: binary, dir: t.TempDir()}
	for range 8 {
		port, err := testutil.ReservePort()
		require.NoError(t, err)
		t.Cleanup(port.Release)
		w.ports = append(w.ports, strconv.Itoa(port.Number))
	}
	require.NoError(t, os.WriteFile(filepath.Join(w.dir, "identities.json"), []byte(identities), 0o600))
	require.NoError(t, os.Mkdir(filepath.Join(w.dir, "data"), 0o700))
	for name, value := range map[string]string{
		"AWS_ACCESS_KEY_ID": keyID, "AWS_SECRET_ACCESS_KEY": secret, "AWS_SESSION_TOKEN": "",
		"AWS_SHARED_CREDENTIALS_FILE": filepath.Join(w.dir, "none"), "NO_PROXY": "127.0.0.1",
	} {
		t.Setenv(name, value)
	}
	w.start(t)
	t.Cleanup(w.stop)
	client, err := minio.New("127.0.0.1:"+w.ports[0], &minio.Options{
		Creds: credentials.NewStaticV4(keyID, secret, ""), Region: region, BucketLookup: minio.BucketLookupPath, MaxRetries: 1,
	})
	require.NoError(t, err)
	require.EventuallyWithT(t, func(c *assert) {
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
		defer cancel()
		require.NoError(c, client.MakeBucket(ctx, bucketName, minio.MakeBucketOptions{Region: region}))
	}, testcluster.Timeout, 200*time.Millisecond)
	return w
}

func (w *seaweed) start(t *testing.T) {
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

// stop kills the server, as in a crash. Its stored data is kept.
func (w *seaweed) stop() {
	if w.process != nil {
		_ = w.process.Process.Kill() // it may have ended
		_ = w.process.Wait()
		w.process = nil
	}
}

// place returns the backup target for a prefix in the test bucket.
func (w *seaweed) place(prefix string) backuptarget.Target {
	endpoint := url.URL{Scheme: "http", Host: "127.0.0.1:" + w.ports[0]}
	return backuptarget.Target{Bucket: bucketName, Prefix: prefix, Region: region, Endpoint: endpoint.String()}
}
