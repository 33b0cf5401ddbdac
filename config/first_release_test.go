package config

import (
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// The expected values are the data directory names that the first release's binary chose for these
// member names.
func TestMemberFindsDataDirIfOlderReleaseParsedItsNameDifferently(t *testing.T) {
	for written, former := range map[string]string{
		"007": "7", "0123": "83", "08": "8", "0x10": "16", "0o17": "15", "0b11": "3", "1_000": "1000", "+5": "5", ".5": "0.5",
		"1.10": "1.1", "1e3": "1000", "9999999999999999999999": "1e+22", "yes": "true", "y": "true", "True": "true", "on": "true", "NO": "false",
		"2024-01-01": "2024-01-01", "12:30:45": "12:30:45", "~x": "~x", "'0123'": "0123", `"yes"`: "yes", "m1": "m1", "17": "17",
	} {
		t.Run(written, func(t *testing.T) {
			t.Chdir(t.TempDir())
			text := strings.Trim(written, `'"`)
			read := func() *Config {
				cfg, err := fromText(t, "name: "+written)
				require.NoError(t, err)
				require.Equal(t, text, cfg.Name)
				return cfg
			}
			require.Equal(t, text+".etcd", read().DataDir, "a new member")
			require.NoError(t, os.Mkdir(former+".etcd", 0o700))
			cfg := read()
			require.Equal(t, former+".etcd", cfg.DataDir, "its data stays its own")
			if former != text {
				require.Equal(t, "data-dir", cfg.Warnings[0].Flag)
				require.NoError(t, os.Mkdir(text+".etcd", 0o700))
				require.Equal(t, text+".etcd", read().DataDir, "the newer directory counts")
			}
		})
	}
}

func TestDirsAndTokenThatLookLikeNumbersStillWorkAfterUpgrade(t *testing.T) {
	t.Chdir(t.TempDir())
	const text = "data-dir: 010\nwal-dir: 0x11\ninitial-cluster-token: 0123"
	cfg, err := fromText(t, text)
	require.NoError(t, err)
	require.Equal(t, "010 0x11 0123", cfg.DataDir+" "+cfg.WALDir+" "+cfg.InitialClusterToken)
	require.NoError(t, os.Mkdir("8", 0o700))
	require.NoError(t, os.Mkdir("17", 0o700))
	cfg, err = fromText(t, text)
	require.NoError(t, err)
	require.Equal(t, "8 17 0123", cfg.DataDir+" "+cfg.WALDir+" "+cfg.InitialClusterToken)
	b, err := cfg.Bootstrap(t.Context())
	require.NoError(t, err)
	require.Equal(t, "0123 83", b.Token+" "+b.FormerToken)
	require.Len(t, cfg.Warnings, 3)
	require.Contains(t, cfg.Warnings[2].Reason, `the first release of kvd read it as "83"`)

	b, err = parse(t, "--initial-cluster-token=0123").Bootstrap(t.Context())
	require.NoError(t, err)
	require.Equal(t, "0123", b.Token+b.FormerToken, "a flag was always text")
}
