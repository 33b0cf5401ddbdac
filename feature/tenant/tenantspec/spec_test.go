package tenantspec

import (
	"bytes"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

const sample = `tenants:
  - name: "007"
    port: 23800
    clientCA: ""
    open: true
    limits:
      bytes: 1536MiB
      requests: 0
      writes: 500
      traffic: 1000001
      connections: 1000
      watches: 100000
      shards: 64
    settings:
      history-seconds: "86400"
      merge-small: "true"
`

func asWritten(_, text string) (string, error) { return text, nil }

func parseOne(t *testing.T, text string) *Tenant {
	t.Helper()
	all, err := Parse([]byte(text), asWritten)
	require.NoError(t, err)
	require.Len(t, all, 1)
	return all[0]
}

func TestParseGivesSameTenantRegardlessOfEncodingLineEndingsOrJSON(t *testing.T) {
	utf16 := "\xff\xfe" + strings.Join(strings.Split(sample, ""), "\x00") + "\x00"
	for _, text := range []string{
		sample, utf16, "\ufeff" + strings.ReplaceAll(sample, "\n", "  \r\n"), "---\n# tenants\n" + sample + "---\n",
		`{"tenants": [{"name": "007", "port": 23800, "clientCA": "", "open": "yes", "limits": {"bytes": "1.5 GiB", "writes": "500/s", "traffic": "1000001B/s"},
		"settings": {"merge-small": "on", "history-seconds": "1d"}}]}`,
	} {
		var out bytes.Buffer
		require.NoError(t, Write(&out, []*Tenant{parseOne(t, text)}))
		require.Equal(t, sample, out.String())
	}
}

func TestParseRejectsInvalidTenantDefinitionFiles(t *testing.T) {
	for text, want := range map[string]string{
		"":                                                   "no list of tenants",
		"tenants:":                                           "no list of tenants",
		"tenants:\n\t- name: a":                              "line 2 is indented with a tab",
		"```yaml\ntenants: []\n```":                          "line 1 is a code fence",
		"tenants:\n- name:\u00a0a\n  port: 1":                "line 2 contains a no-break space",
		"tenants: [~]":                                       "no name",
		"tenants: [{name: A}]":                               "not a DNS label",
		"tenants: [{name: a}, {name: a}]":                    "defined twice",
		"tenants: [{name: a, name: b}]":                      "already defined",
		"tenants: [{name: a, clientCa: x}]":                  "field clientCa not found in a tenant",
		"tenants: [{name: a, clientCA: ca.crt}]":             "no certificate",
		"tenants: [{name: a, clientCA: }]":                   "expected a single value",
		"tenants: [{name: a, open: maybe}]":                  "neither true nor false",
		"tenants: [{name: a, limits: {bytes: 8}}]":           "write 8B if you mean bytes",
		"tenants: [{name: a, limits: {bytes: 8.0}}]":         "write 8B if you mean bytes",
		"tenants: [{name: a, limits: {bytes: '8,000'}}]":     "write 8000B if you mean bytes",
		"tenants: [{name: a, limits: {traffic: 5.000/s}}]":   "write 5B if you mean bytes",
		"tenants: [{name: a, limits: {traffic: 10Mb}}]":      "means bits",
		"tenants: [{name: a, limits: {traffic: 10Mbit/s}}]":  "means bits",
		"tenants: [{name: a, port: 0}]":                      "not a port number",
		"tenants: [{name: a, limits: {byte: 1}}]":            "unknown limit",
		"tenants: [{name: a, limits: {bytes: 010}}]":         "leading zeros",
		"tenants: [{name: a, limits: {bytes: 1,5GiB}}]":      "limits.5GiB",
		"tenants:\n- name: a\n  limits:\n    bytes: 1,5GiB":  "line 4: limits.bytes: the comma",
		"tenants: [{name: a, limits: {writes: 1.000}}]":      "not a whole number",
		"tenants: [{name: a, port: 9}, {name: b, port: 9}]":  "tenant a already has port 9",
		"tenants: [{name: a, settings: {backup-target: x}}]": "cannot contain this setting",
	} {
		_, err := Parse([]byte(text), asWritten)
		require.ErrorContains(t, err, want, text)
	}
}

func TestTinyLimitsWithAUnitSurviveAnExport(t *testing.T) {
	tiny := parseOne(t, "tenants: [{name: a, port: no, clientCA: '', open: no, limits: {bytes: 8B, traffic: 10B/s}}]")
	var out bytes.Buffer
	require.NoError(t, Write(&out, []*Tenant{tiny}))
	require.Contains(t, out.String(), "port: false")
	require.Zero(t, Compare(tiny, parseOne(t, out.String())))
}

func TestCompareListsOnlyChangedTenantFields(t *testing.T) {
	current := parseOne(t, sample)
	require.Zero(t, Compare(current, current))
	require.Zero(t, Compare(current, parseOne(t, "tenants: [{name: a, port: true}]")), "omitted fields stay as they are")
	c := Compare(current, parseOne(t, "tenants: [{name: a, limits: {writes: 500, bytes: 2GiB}, settings: {merge-small: on}}]"))
	require.Equal(t, []Difference{
		{"limits.bytes", "1536MiB", "2GiB"}, {"limits.traffic", "1000001", "0"}, {"settings.history-seconds", "86400", "default"},
	}, c.Differences)
	require.Nil(t, c.Record.Port)
	require.Nil(t, c.Record.ClientCa)
	require.True(t, c.Settings[0].Reset_)
}
