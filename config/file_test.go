package config

import (
	"encoding/binary"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
	"unicode/utf16"

	"github.com/stretchr/testify/require"
)

// etcdSample is an abridged version of etcd's etcd.conf.yml.sample, including its obsolete keys.
const etcdSample = `
name: 'm1'
data-dir:
wal-dir:
snapshot-count: 10000
heartbeat-interval: 100
election-timeout: 1000
quota-backend-bytes: 0
listen-peer-urls: http://127.0.0.1:2380
listen-client-urls: http://127.0.0.1:2379
max-snapshots: 5
max-wals: 5
cors:
initial-advertise-peer-urls: http://127.0.0.1:2380
advertise-client-urls: http://127.0.0.1:2379
discovery:
discovery-fallback: 'proxy'
discovery-proxy:
discovery-srv:
initial-cluster: m1=http://127.0.0.1:2380
initial-cluster-token: 'etcd-cluster'
initial-cluster-state: 'new'
strict-reconfig-check: false
enable-pprof: true
proxy: 'off'
client-transport-security:
  cert-file:
  key-file:
  client-cert-auth: false
  trusted-ca-file:
  auto-tls: false
peer-transport-security:
  cert-file:
  key-file:
  client-cert-auth: false
  trusted-ca-file:
  auto-tls: false
  allowed-cn:
  allowed-hostname:
self-signed-cert-validity: 1
log-level: debug
logger: zap
log-outputs: [stderr]
force-new-cluster: false
auto-compaction-mode: periodic
auto-compaction-retention: "1"
cipher-suites: [
  TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256,
  TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384
]
tls-min-version: 'TLS1.2'
tls-max-version: 'TLS1.3'
`

// secureURLs enables TLS on both ports.
const secureURLs = "listen-client-urls: https://127.0.0.1:1\nlisten-peer-urls: https://127.0.0.1:2\n"

func fromText(t *testing.T, text string) (*Config, error) {
	t.Helper()
	path := filepath.Join(t.TempDir(), "kvd.yaml")
	require.NoError(t, os.WriteFile(path, []byte(text), 0o600))
	return FromFile(path)
}

func TestEtcdSampleConfigFileIsAccepted(t *testing.T) {
	cfg, err := fromText(t, etcdSample)
	require.NoError(t, err)
	require.Equal(t, "m1", cfg.Name)
	require.Equal(t, "m1.etcd", cfg.DataDir)
	require.Equal(t, "m1=http://127.0.0.1:2380", cfg.InitialCluster)
	require.Equal(t, "debug", cfg.LogLevel)
	require.Equal(t, []string{"stderr"}, cfg.LogOutputs)
	require.Len(t, cfg.CipherSuites, 2)
	require.False(t, cfg.StrictReconfigCheck)
	require.Equal(t, []string{"*"}, cfg.CORS, "an empty key keeps its default")
	var warned []string
	for _, warning := range cfg.Warnings {
		warned = append(warned, warning.Flag)
	}
	require.Equal(t, []string{"max-snapshots", "max-wals", "discovery-fallback", "proxy"}, warned)
}

func TestConfigFileValuesAreParsedIntoConfig(t *testing.T) {
	cfg, err := fromText(t, `
name: a
grpc-keepalive-interval: 3000000000   # nanoseconds, as etcd reads it
grpc-keepalive-timeout: 4s            # beyond etcd
max-request-bytes: 2097152
pre-vote: false
initial-split-keys: ["a,b", '\x00']
feature-gates: InitialCorruptCheck=true
socket-options: {reuse-port: true, reuse-address: true}
client-transport-security:
  cert-file: c
  key-file: k
  client-cert-auth: true
  trusted-ca-file: ca
  crl-file: crl
  allowed-cn: [x, z]
  skip-client-san-verification: true
peer-transport-security:
  cert-file: pc
  key-file: pk
  allowed-hostname: [h]
  client-cert-auth: true
  auto-tls: true
read-mode: lease
`+secureURLs)
	require.NoError(t, err)
	require.Equal(t, 3*time.Second, cfg.GRPCKeepAliveInterval)
	require.Equal(t, 4*time.Second, cfg.GRPCKeepAliveTimeout)
	require.Equal(t, uint(2097152), cfg.MaxRequestBytes)
	require.False(t, cfg.PreVote)
	require.Equal(t, [][]byte{{0}, []byte("a,b")}, cfg.InitialSplitKeys)
	require.True(t, cfg.Features.Enabled("InitialCorruptCheck"))
	require.True(t, cfg.Socket.ReusePort && cfg.Socket.ReuseAddress)
	require.Equal(t, "c", cfg.ClientTLS.CertFile)
	require.True(t, cfg.ClientTLS.ClientCertAuth)
	require.Equal(t, "crl", cfg.ClientTLS.CRLFile)
	require.Equal(t, []string{"x", "z"}, cfg.ClientTLS.AllowedCNs)
	require.True(t, cfg.ClientTLS.SkipClientSANVerify)
	require.Equal(t, "pk", cfg.PeerTLS.KeyFile)
	require.Equal(t, []string{"h"}, cfg.PeerTLS.AllowedHostnames)
	require.True(t, cfg.PeerAutoTLS)
	require.Equal(t, ReadModeLease, cfg.ReadMode)
	require.True(t, cfg.Explicit("peer-cert-file"))
}

func TestAllConfigFileErrorsAreReportedAtOnce(t *testing.T) {
	_, err := fromText(t, `
name: [a, ~]
snapshot-count: many
peer-transport-security: yes please
client-transport-security: {auto-tls: perhaps}
heartbeat-interval: {a: b}
log-outputs: ["a,b"]
discovery-config: {token: x}
election-timeout: 60000
`)
	var invalid *InvalidError
	require.ErrorAs(t, err, &invalid)
	for _, want := range []string{
		"kvd.yaml:2: invalid value for name: element 2 is not a string",
		`kvd.yaml:3: invalid value "many" for snapshot-count: invalid syntax: expected a whole number`,
		"kvd.yaml:4: invalid peer-transport-security: expected a mapping",
		`kvd.yaml:5: invalid value "perhaps" for client-transport-security.auto-tls: invalid syntax: expected true or false`,
		"kvd.yaml:6: invalid value for heartbeat-interval: expected a value, found a mapping",
		`kvd.yaml:7: invalid value for log-outputs: element "a,b" contains a comma`,
		"kvd.yaml:8: discovery-config: kvd does not support discovery services",
		"kvd.yaml:9: --election-timeout[60000ms] is too long, and should be set less than 50000ms",
	} {
		require.ErrorContains(t, err, want)
	}
	require.Len(t, invalid.Problems, 8)
}

func TestConfigFileKeysAreCaseInsensitive(t *testing.T) {
	cfg, err := fromText(t, "\xef\xbb\xbf"+strings.ReplaceAll(`
Name: m1
QUOTA-BACKEND-BYTES: 8589934592
Client-Transport-Security:
  Cert-File: c
  key-file: "k"
  Client-Cert-Auth: Yes
  Trusted-CA-File: ca
PEER-transport-security: {AUTO-TLS: on}
Socket-Options: {Reuse-Port: true}
`+secureURLs, "\n", "\r\n"))
	require.NoError(t, err)
	require.Equal(t, "m1", cfg.Name)
	require.Equal(t, int64(8<<30), cfg.QuotaBackendBytes)
	require.Equal(t, "c", cfg.ClientTLS.CertFile)
	require.Equal(t, "k", cfg.ClientTLS.KeyFile)
	require.True(t, cfg.ClientTLS.ClientCertAuth)
	require.Equal(t, "ca", cfg.ClientTLS.TrustedCAFile)
	require.True(t, cfg.PeerAutoTLS)
	require.True(t, cfg.Socket.ReusePort)
	for _, warning := range cfg.Warnings {
		require.NotContains(t, warning.Reason, "unknown key")
	}
}

func TestConfigFileStringsAreReadVerbatim(t *testing.T) {
	cfg, err := fromText(t, `
name: 007
initial-cluster: 007=http://localhost:2380
initial-cluster-token: 0123
host-whitelist: [no, 1.10, &a 0x10, *a]
quota-backend-bytes: 8e9
max-txn-ops: 0x100
heartbeat-interval: 1_00
defaults: &secure {client-cert-auth: true, cert-file: 1, key-file: 2}
client-transport-security:
  <<: *secure
  cert-file: "3"
listen-client-urls: https://127.0.0.1:1
`)
	require.NoError(t, err)
	require.Equal(t, "007", cfg.Name)
	require.Equal(t, "0123", cfg.InitialClusterToken)
	require.Equal(t, []string{"no", "1.10", "0x10"}, cfg.HostWhitelist)
	require.Equal(t, int64(8e9), cfg.QuotaBackendBytes)
	require.Equal(t, uint(256), cfg.MaxTxnOps)
	require.Equal(t, 100*time.Millisecond, cfg.HeartbeatInterval)
	require.True(t, cfg.ClientTLS.ClientCertAuth)
	require.Equal(t, "3", cfg.ClientTLS.CertFile)
}

func TestMisspelledSecuritySettingsInFileAreRejected(t *testing.T) {
	for text, want := range map[string]string{
		"client-transport-security: {client-cert-aut: true}":          "unknown key client-transport-security.client-cert-aut: did you mean client-cert-auth?",
		"client-transport-security: {trustd_ca_file: x}":              "did you mean trusted-ca-file?",
		"client-transport-securty: {client-cert-auth: true}":          "unknown key client-transport-securty: did you mean client-transport-security?",
		"auth-tokens: simple":                                         "did you mean auth-token?",
		"host-witelist: a":                                            "did you mean host-whitelist?",
		"client-cert-auth: no\nClient_Cert_Auth: yes":                 "Client_Cert_Auth and client-cert-auth are the same key",
		"Client-Transport-Security: {}\nclient-transport-security: 1": "the same key",
		"auto-tls: true\nclient-transport-security: {auto-tls: no}":   "auto-tls in line 1 and client-transport-security.auto-tls contradict each other",
		"client-transport-security: {auto-tls: true, auto-tls: true}": "already defined",
	} {
		_, err := fromText(t, text)
		require.ErrorContains(t, err, want, text)
	}
}

func TestUnknownConfigFileKeysOnlyCauseWarnings(t *testing.T) {
	for text, want := range map[string]Warning{
		"weather: fine":                  {"weather", "unknown key in line 1 of the configuration file"},
		"x-tls-notes: renewed by puppet": {"x-tls-notes", "unknown key in line 1 of the configuration file"},
		"client-transport-security: {ca-file: }": {
			"client-transport-security.ca-file", "unknown key in line 1 of the configuration file: did you mean trusted-ca-file?",
		},
		"socket-options: {reuse: true}": {
			"socket-options.reuse", "unknown key in line 1 of the configuration file: did you mean reuse-port?",
		},
		"Name: a\nname: b":         {"Name", "has no effect: it is the same key as name in line 2 of the configuration file"},
		"force_new_cluster: false": {},
		"socket-reuse-port: no\nsocket-options: {reuse-port: }": {},
	} {
		cfg, err := fromText(t, text)
		require.NoError(t, err, text)
		if want.Flag != "" {
			require.Contains(t, cfg.Warnings, want)
		}
		require.False(t, cfg.ForceNewCluster)
	}
}

func TestUnknownSecuritySettingsInFileAreRejected(t *testing.T) {
	for text, want := range map[string]string{
		"ca-file: x":                            "kvd.yaml:1: unknown key ca-file: did you mean trusted-ca-file?",
		"peer-transport-security: {ca-file: x}": "kvd.yaml:1: unknown key peer-transport-security.ca-file: did you mean trusted-ca-file?",
		"password-file: /etc/kvd/password":      "kvd.yaml:1: unknown key password-file: did you mean standby-password-file?",
		"admin-password: x": "kvd.yaml:1: unknown key admin-password, which looks like a security setting: " +
			"did you mean ",
		"enableAuth: true":                                  "unknown key enableAuth, which looks like a security setting",
		"clent-crt-aut: true":                               "did you mean client-cert-auth?",
		"etcd: {client-cert-auth: true}":                    "client-cert-auth has no effect: it is indented under etcd",
		"debug:\n  cors: a.example":                         "cors has no effect: it is indented under debug",
		"socket-options: {client-cert-auth: true}":          "unknown key socket-options.client-cert-auth",
		"client-transport-security: {auth-bootstrap: true}": "unknown key client-transport-security.auth-bootstrap",
		"force_new_cluster: true":                           "force_new_cluster is unsafe, and etcd ignores this spelling: write force-new-cluster",
		"require-client-certs: true":                        "which looks like a security setting: did you mean client-cert-auth?",
	} {
		_, err := fromText(t, text)
		require.ErrorContains(t, err, want, text)
	}
}

func TestConfigFileKeysAcceptUnderscoresAndCamelCase(t *testing.T) {
	cfg, err := fromText(t, `
quota_backend_bytes: 1073741824
maxTxnOps: 7
client cert allowed cn: m1
client_transport_security: {client_cert_auth: true, trustedCaFile: ca, auto_tls: true}
socketOptions: {reuse_port: true}
listen_client_urls: https://127.0.0.1:1
`)
	require.NoError(t, err)
	require.Equal(t, int64(1<<30), cfg.QuotaBackendBytes)
	require.Equal(t, uint(7), cfg.MaxTxnOps)
	require.True(t, cfg.ClientTLS.ClientCertAuth && cfg.Socket.ReusePort)
	require.Equal(t, "ca", cfg.ClientTLS.TrustedCAFile)
	require.Equal(t, []string{"m1"}, cfg.ClientTLS.AllowedCNs)
	require.Empty(t, cfg.Warnings)
}

// A member that was created by a release that ignored data_dir and wal_dir still finds its data.
func TestDataDirIsKeptIfOlderReleaseIgnoredItsConfigKey(t *testing.T) {
	t.Chdir(t.TempDir())
	const text = "name: m1\ndata_dir: data\nwal_dir: wal"
	cfg, err := fromText(t, text)
	require.NoError(t, err)
	require.Equal(t, []string{"data", "wal"}, []string{cfg.DataDir, cfg.WALDir}, "a new member")
	require.NoError(t, os.Mkdir("m1.etcd", 0o700))
	cfg, err = fromText(t, text)
	require.NoError(t, err)
	require.Equal(t, []string{"m1.etcd", ""}, []string{cfg.DataDir, cfg.WALDir}, "one that has begun")
	require.Len(t, cfg.Warnings, 2)
}

func TestMalformedConfigFilesAreRejected(t *testing.T) {
	for text, want := range map[string]string{
		"- a\n- b":                            "it is not a YAML mapping of keys to values",
		"just words":                          "it is not a YAML mapping of keys to values",
		"a: b: c":                             "parsing the configuration file: yaml",
		"name: a\nname: b":                    "already",
		"\x00":                                "parsing the configuration file: line 1 contains zero bytes",
		strings.Repeat("#", maxFileBytes+1):   "the maximum size of a configuration file is 1048576 bytes",
		"name: &a [*a]":                       "element 1 is not a string",
		"name: !!binary aGFsbG8=\nwal-dir: 1": "",
		"":                                    "",
	} {
		_, err := fromText(t, text)
		if want == "" {
			require.NoError(t, err, "%.30q", text)
			continue
		}
		require.ErrorContains(t, err, want, "%.30q", text)
	}
	_, err := FromFile(t.TempDir())
	require.Error(t, err)
}

func FuzzConfigFile(f *testing.F) {
	f.Add([]byte(etcdSample))
	f.Add([]byte("name: a\ninitial-cluster: a=http://h:1,b=http://h:2\nsocket-options: {reuse-port: 1}"))
	f.Add([]byte("client-transport-security: [1]\n? {a: b}\n: c"))
	f.Fuzz(func(t *testing.T, content []byte) {
		cfg, wrong := fromYAML("kvd.yaml", content)
		invocation, err := finish(&Invocation{}, cfg, wrong)
		if err != nil {
			var invalid *InvalidError
			if !errors.As(err, &invalid) || len(invalid.Problems) == 0 {
				t.Fatalf("not an InvalidError: %v", err)
			}
			return
		}
		require.NoError(t, invocation.Config.Validate(), "let pass what Validate refuses")
	})
}

// A configuration file has the same meaning in every text encoding that editors commonly use.
func TestConfigFileAcceptsBOMCRLFAndUTF16(t *testing.T) {
	const text = "# grüße\nname: m1\nclient-transport-security:\n  client-cert-auth: true\n"
	utf16le := []byte("\xff\xfe")
	for _, unit := range utf16.Encode([]rune(text)) {
		utf16le = binary.LittleEndian.AppendUint16(utf16le, unit)
	}
	for how, content := range map[string]string{
		"byte-order mark": "\ufeff" + text, "CRLF": strings.ReplaceAll(text, "\n", "\r\n"), "UTF-16": string(utf16le),
	} {
		cfg, wrong := fromYAML("kvd.yaml", []byte(content))
		require.NoError(t, wrong.err(), how)
		require.Equal(t, "m1", cfg.Name, how)
		require.True(t, cfg.ClientTLS.ClientCertAuth, how)
	}
	_, wrong := fromYAML("kvd.yaml", []byte("name: m1\n# gr\xfc\xdfe\n"))
	require.ErrorContains(t, wrong.err(), "line 2 is not valid UTF-8")
}

func TestLaterYAMLDocumentsMustNotControlAccess(t *testing.T) {
	for rest, want := range map[string]struct{ warns, fails bool }{
		"":                                   {},
		"---\n# nothing\n...\n":              {},
		"---\nname: other\n":                 {warns: true},
		"---\n---\n- a list\n":               {warns: true},
		"---\nname: [\n":                     {fails: true},
		"---\nzone: a\nauth-bootstrap: true": {fails: true},
		"...\nauth-bootstrap: true\n":        {fails: true},
		"---\na:\n  client-cert-auth: true":  {fails: true},
		"---\ncors: a.example":               {fails: true},
	} {
		cfg, err := fromText(t, "---\nname: m1\n"+rest)
		if want.fails {
			require.ErrorContains(t, err, "only the first YAML document", rest)
			continue
		}
		require.NoError(t, err, rest)
		require.Equal(t, "m1", cfg.Name)
		require.Equal(t, want.warns, len(cfg.Warnings) > 0, rest)
	}
}
