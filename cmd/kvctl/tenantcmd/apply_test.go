package tenantcmd

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestTenantApplyValidatesAndNormalizesClusterSettings(t *testing.T) {
	read := func(settings string) (map[string]string, error) {
		all, err := readDefinitions("-", strings.NewReader("tenants: [{name: a, settings: {"+settings+"}}]"))
		if err != nil {
			return nil, err
		}
		return all[0].Settings, nil
	}
	settings, err := read("merge-small: true, split-bytes: 1024MiB")
	require.NoError(t, err)
	require.Equal(t, map[string]string{"merge-small": "on", "split-bytes": "1GiB"}, settings)
	_, err = read("max-changes: 0")
	require.ErrorContains(t, err, "settings.max-changes")
	_, err = read("history-second: 10")
	require.ErrorContains(t, err, "no such setting")
}
