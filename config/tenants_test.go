package config

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestTenantNameIsExtractedFromHostName(t *testing.T) {
	inv, err := Parse([]string{"--tenant-domain= *.KVD.example. "}, nil)
	require.NoError(t, err)
	for host, want := range map[string]string{
		"a.kvd.example": "a", "A.Kvd.Example.:2379": "a", "x.a.kvd.example": "x.a", ".kvd.example": "",
		"kvd.example": "-", "akvd.example": "-", "a.kvd.example.org": "-", "127.0.0.1:2379": "-", "[::1]:2379": "-", "": "-",
	} {
		name, below := inv.Config.Tenants.Below(host)
		if !below {
			name = "-"
		}
		require.Equal(t, want, name, host)
	}
	_, below := Default().Tenants.Below("a.")
	require.False(t, below)
}

func TestTenantURLsAreDerivedFromDomainAndPortFlags(t *testing.T) {
	for _, row := range []struct {
		args  string
		place uint32
		want  string
	}{
		{"", 0, ""},
		{"--tenant-domain=kvd.example", 0, "http://a.kvd.example:2379"},
		{"--tenant-domain=kvd.example --tenant-ports=4000-4009", 10, "http://localhost:4009"},
		{"--tenant-ports=4000-4009", 11, ""},
		{"--tenant-ports=4000-4009 --advertise-client-urls=http://[::1]:1,unix:///s", 1, "http://[::1]:4000"},
		{"--tenant-ports=4000-4009 --tenant-client-urls=https://{tenant}.x:443,http://lb:{port}", 2, "https://a.x:443,http://lb:4001"},
		{"--tenant-client-urls=https://{tenant}.x:443,http://lb:{port}", 0, "https://a.x:443"},
	} {
		inv, err := Parse(strings.Fields(row.args), nil)
		require.NoError(t, err, row.args)
		require.Equal(t, row.want, strings.Join(inv.Config.TenantURLs("a", row.place), ","), row.args)
	}
}
