package migratecmd

import (
	"crypto/tls"
	"testing"
	"time"

	"github.com/spf13/cobra"
	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/etcdctl/v3/ctlv3/command"
	"go.etcd.io/etcd/pkg/v3/cobrautl"

	"github.com/kvd-io/kvd/cmd/kvctl/cli"
	"github.com/kvd-io/kvd/cmd/kvctl/clitest"
)

// A TLS error for the source cluster of a migration tells the user to set --from-cacert, not
// --cacert.
func TestTLSErrorForMigrationSourceNamesTheFlagForItsCA(t *testing.T) {
	secure, _ := clitest.ServeTLS(t, "127.0.0.1", tls.NoClientCert)
	cmd := &cobra.Command{}
	cmd.SetContext(t.Context())
	side := otherSide{flag: "from", endpoints: []string{"https://" + secure}}
	_, err := side.connect(cmd, &command.GlobalFlags{DialTimeout: time.Second, CommandTimeOut: time.Second})
	require.ErrorContains(t, err, "set --from-cacert to the correct CA certificate")
	require.Equal(t, cobrautl.ExitBadConnection, cli.ExitCodeOf(err))
}
