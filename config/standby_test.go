package config

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestStandbySettingsAreValidated(t *testing.T) {
	for flags, problem := range map[string]string{
		"--standby-user=root":                       "require --standby-of",
		"--standby-of=a:1 --standby-cert=c":         "set both",
		"--standby-of=a:1 --standby-user=root":      "--standby-password-file",
		"--standby-of=a:1 --standby-user=root:pw":   "--standby-password-file",
		"--standby-of=a:1 --adopt-etcd":             "cannot be combined",
		"--standby-of=etcd":                         "is not an endpoint",
		"--standby-of=https://root:secret@etcd:1":   "must not contain a user",
		"--standby-of=https://a:1,ftp://other:2379": "is not an endpoint",
	} {
		_, err := Parse(strings.Fields(flags), nil)
		require.ErrorContains(t, err, problem, flags)
	}
	parsed, err := Parse(nil, []string{"KVD_STANDBY_OF=https://a:1,b:2"})
	require.NoError(t, err)
	require.Equal(t, Endpoints{"https://a:1", "b:2"}, parsed.Config.Standby.Of.Endpoints)
}
