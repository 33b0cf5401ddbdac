package cli

import (
	"os"
	"testing"

	"github.com/spf13/cobra"
	"github.com/stretchr/testify/require"
)

func TestChildKvctlInheritsCertificateThatIsHiddenFromEtcdctl(t *testing.T) {
	t.Setenv("HOME", t.TempDir())
	t.Setenv("XDG_CONFIG_HOME", "")
	t.Setenv("KVCTL_CERT", "")
	t.Setenv("ETCDCTL_CERT", "root.crt")
	require.NoError(t, hideFromEtcdctl("cert"))
	require.Empty(t, os.Getenv("ETCDCTL_CERT"))

	child, global := NewRoot()
	child.AddCommand(&cobra.Command{Use: "show", Run: func(*cobra.Command, []string) {}})
	child.SetArgs([]string{"show"})
	require.NoError(t, child.Execute())
	require.Equal(t, "root.crt", global.TLS.CertFile)
}
