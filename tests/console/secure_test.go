package console

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"filippo.io/age"
	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/testcluster"
)

// TestConsoleWorksWithClientCertificatesAndPasswords opens the console of a member that requires
// both a client certificate and a user.
func TestConsoleWorksWithClientCertificatesAndPasswords(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	certs, err := cluster.NewCerts(dir)
	require.NoError(t, err)
	_, _, err = certs.Issue(dir, "nameless", cluster.Subject{})
	require.NoError(t, err)
	c := testcluster.Start(t, cluster.Options{ClientTLS: certs, Args: []string{"--unsafe-no-fsync", "--bcrypt-cost=4"}})
	testcluster.EnableAuth(t, testcluster.Client(t, c), "all",
		testcluster.User{Name: "eve", Password: "few", Role: "app", ReadWrite: [2]string{"app/", "app0"}, Read: [2]string{"ro/", "ro0"}})
	browse(t, "secure.ts", c, "KVD_TEST_CERTS="+dir,
		"KVCTL_CACERT="+certs.CA, "KVCTL_CERT="+certs.ClientCert, "KVCTL_KEY="+certs.ClientKey, "KVCTL_USER=root:all")
}

// TestConsoleStartsAndStopsEncryptedBackupToS3 also restores the backup with the command that the
// console shows.
func TestConsoleStartsAndStopsEncryptedBackupToS3(t *testing.T) {
	target := fmt.Sprintf("s3://%s/store?region=%s&endpoint=%s", testcluster.S3Bucket, testcluster.S3Region, testcluster.StartS3(t).Endpoint())
	key, err := age.GenerateHybridIdentity()
	require.NoError(t, err)
	dir := t.TempDir()
	require.NoError(t, os.WriteFile(filepath.Join(dir, "KEY_FILE"), []byte(key.String()), 0o600))
	browse(t, "bucket.ts", testcluster.Start(t, cluster.Options{Args: []string{"--unsafe-no-fsync"}}),
		"KVD_TEST_BACKUP="+target, "KVD_TEST_PUBLIC_KEY="+key.Recipient().String(), "KVD_TEST_DIRECTORY="+dir)
}
