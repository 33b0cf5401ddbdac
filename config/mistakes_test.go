package config

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// start parses settings as a starting member does. They are flags if they begin with --, variables
// if they begin with ETCD_, and otherwise the text of a file. A | separates flags or variables.
func start(t *testing.T, settings ...string) error {
	t.Helper()
	var args, environ []string
	for _, text := range settings {
		switch {
		case strings.HasPrefix(text, "--"):
			args = append(args, strings.Split(text, "|")...)
		case strings.HasPrefix(text, "ETCD_"):
			environ = append(environ, strings.Split(text, "|")...)
		default:
			require.NoError(t, os.WriteFile("kvd.yaml", []byte(text), 0o600))
			args = append(args, "--config-file=kvd.yaml")
		}
	}
	_, err := Parse(args, environ)
	return err
}

// fillWithData makes a directory look like that of an etcd member.
func fillWithData(t *testing.T, dir string) {
	t.Helper()
	require.NoError(t, os.MkdirAll(filepath.Join(dir, "member", "wal"), 0o700))
}

func TestUnexpandedDirectoryIsRejectedUnlessItHoldsData(t *testing.T) {
	for path, cause := range map[string]string{
		"~/kvd": "does not expand ~", "$HOME/kvd": "variables", "${DATA}": "variables", "lib/$(DATA)": "variables", "%S/kvd": "variables",
		"“/var/lib/kvd”": "quotes", `"/var/lib/kvd"`: "quotes", "kvd ": "space", "kvd # data": "comment", "--name": "flag",
		"<no value>": "template", "lib/<%= @dir %>": "template", "__DATA_DIR__": "template", "@DIR@/kvd": "template", "None": "template",
	} {
		for _, flag := range []string{"data-dir", "wal-dir"} {
			t.Chdir(t.TempDir())
			forms := []string{"--" + flag + "=" + path, variable("ETCD_", flag) + "=" + path, flag + ": '" + path + "'"}
			require.NoError(t, os.MkdirAll(path, 0o700))
			for _, form := range forms {
				require.ErrorContains(t, start(t, form), cause, form)
			}
			fillWithData(t, path)
			for _, form := range forms {
				require.NoError(t, start(t, form), form)
			}
		}
	}
	require.ErrorContains(t, start(t, "--name=$(POD_NAME)"), `"$(POD_NAME).etcd" would be a new, empty directory`)
}

func TestIgnoredDirectoryIsRejectedUnlessTheMemberHasData(t *testing.T) {
	t.Chdir(t.TempDir())
	fillWithData(t, "other")
	mistakes := [][]string{
		{"dta-dir: d"}, {"data-dri: d"}, {"data-directory: d"}, {"dir: d"}, {"ETCD_DATA_DIR=other", "zone: a"}, {"wal-dri: w"},
		{"'ETCD_DATA_DIR': d"}, {"storage: {data-dir: d}"}, {"zone: a\n---\ndata-dir: d"}, {"ETCD_DATADIR=d"}, {"ETCD_DATA_PATH=d"},
		{"--data-dir="}, {"--data-dir=d", "zone: a"}, {"--config=kvd.yaml"},
		{`data-dir: ""`}, {"ETCD_DATA_DIR="}, {"ETCD_CONFIG_FILE="}, {"--config-file="}, {"data-path: &d d"}, {"dta-dir: &d d\nzone: *d"},
	}
	for _, settings := range mistakes {
		require.ErrorContains(t, start(t, settings...), `would start with an empty store in "default.etcd"`, settings)
	}
	require.NoError(t, os.Mkdir("default.etcd", 0o700))
	require.NoError(t, os.WriteFile("default.etcd/LOCK", nil, 0o600))
	require.Error(t, start(t, "dta-dir: d"), "a directory without an identity file holds no data")
	require.NoError(t, os.WriteFile("default.etcd/kvd.json", nil, 0o600))
	for _, settings := range mistakes {
		require.NoError(t, start(t, settings...), settings)
	}
}

func TestIneffectiveAccessControlIsRejected(t *testing.T) {
	t.Chdir(t.TempDir())
	for want, settings := range map[string][]string{
		"kvd.yaml:1: --client-cert-auth would have no effect": {"client-transport-security: {client-cert-auth: true}"},
		"--cert-file, --key-file would have no effect":        {"--cert-file=c|--key-file=k"},
		"--peer-trusted-ca-file would have no effect":         {"ETCD_PEER_TRUSTED_CA_FILE=ca"},
		"because clients need no certificate":                 {"--auto-tls|--listen-metrics-urls=https://127.0.0.1:1|--client-crl-file=r"},
		"because peers need no certificate":                   {"--peer-auto-tls|--listen-peer-urls=https://127.0.0.1:1|--peer-cert-allowed-cn=m"},
		"--peer-client-cert-auth would have no effect":        {"--peer-client-cert-auth|--join=https://127.0.0.1:1"},
		"--auth-bootstrap has no effect":                      {"--auth-bootstrap", "zone: a"},
	} {
		require.ErrorContains(t, start(t, settings...), want)
	}
}

func TestMisspelledAccessControlIsRejected(t *testing.T) {
	t.Chdir(t.TempDir())
	for settings, want := range map[string]string{
		"trusted-ca: &ca c":          "unknown key trusted-ca",
		"x-ca: &ca c\nroot-ca: *ca":  "unknown key root-ca",
		"cafile: c":                  "unknown key cafile",
		"clientauth: true":           "unknown key clientauth",
		"ETCD_CLIENT_CERT_AUHT=true": "did you mean ETCD_CLIENT_CERT_AUTH?",
		"ETCD_CLIENT_AUTH=true":      "did you mean ETCD_CLIENT_CERT_AUTH?",
		"ETCD_PEER_CERT_AUTH=1":      "did you mean ETCD_PEER_CLIENT_CERT_AUTH?",
		"ETCD_CONFIGFILE=f":          "did you mean ETCD_CONFIG_FILE?",

		"client-transport-securty: &tls {auto-tls: no}\npeer-transport-security: *tls": "did you mean client-transport-security?",
	} {
		require.ErrorContains(t, start(t, settings), want, settings)
	}
}

func TestNumbersThatLookLikeTypingErrorsAreRejected(t *testing.T) {
	t.Chdir(t.TempDir())
	for settings, want := range map[string]string{
		"quota-backend-bytes: 8":       "is only 8 bytes",
		"quota-backend-bytes: 8192":    "such as 8192GiB or 8192MiB",
		"--quota-backend-bytes=8":      "write 8B if you mean bytes",
		"ETCD_QUOTA_BACKEND_BYTES=512": "is only 512 bytes",
		"heartbeat-interval: 0100":     "a leading zero would make the number octal",
		"--heartbeat-interval=0100":    "a leading zero would make the number octal",
		"ETCD_MAX_TXN_OPS=0200":        "a leading zero would make the number octal",
	} {
		require.ErrorContains(t, start(t, settings), want, settings)
	}
}

func TestWorkingConfigurationsStart(t *testing.T) {
	t.Chdir(t.TempDir())
	const (
		kubernetes = "ETCD_PORT=tcp://10.0.0.1:2379|ETCD_PORT_2379_TCP=tcp://10.0.0.1:2379|ETCD_PORT_2379_TCP_ADDR=10.0.0.1|" +
			"ETCD_SERVICE_HOST=10.0.0.1|ETCD_SERVICE_PORT_CLIENT=2379|ETCD_DATA_PORT=tcp://10.0.0.2:1|ETCD_DATA_SERVICE_HOST=10.0.0.2"
		bitnami = "ETCD_BASE_DIR=/opt/bitnami/etcd|ETCD_BIN_DIR=/b|ETCD_CONF_DIR=/c|ETCD_TMP_DIR=/t|ETCD_VOLUME_DIR=/v|ETCD_SSL_DIR=/s|" +
			"ETCD_DATA_DIR=bitnami/data|ETCD_ROOT_PASSWORD=p|ETCD_AUTH_TOKEN=simple|ETCD_CLIENT_CERT_AUTH=false|ETCD_AUTO_TLS=false"
		kubeadm = "--data-dir=lib/etcd|--listen-client-urls=https://127.0.0.1:2379|--advertise-client-urls=https://127.0.0.1:2379|" +
			"--cert-file=c|--key-file=k|--client-cert-auth=true|--trusted-ca-file=ca|--listen-metrics-urls=http://127.0.0.1:2381|" +
			"--listen-peer-urls=https://127.0.0.1:2380|--peer-cert-file=c|--peer-key-file=k|--peer-client-cert-auth=true|--peer-trusted-ca-file=ca"
		obsoleteKeys = "listen-peer-urls: https://127.0.0.1:2380\n" +
			"peer-transport-security: {ca-file: ca, trusted-ca-file: ca, cert-file: c, key-file: k, peer-client-cert-auth: true}"
	)
	for _, settings := range [][]string{
		{kubernetes}, {bitnami}, {kubeadm, kubernetes}, {etcdSample, bitnami, kubernetes}, {obsoleteKeys},
		{"--peer-trusted-ca-file=ca|--join=https://127.0.0.1:1"},
		{"--quota-backend-bytes=5120"}, {"--quota-backend-bytes=8B"}, {"quota-backend-bytes: 8B"}, {"max-learners: 01"},
		{"--data-dir=./~kvd"}, {"--data-dir=o'neil/c$/my data"}, {"data-dir: d\ndata-path: other"}, {"--wal-dir="},
		{"--data-dir=d", "ETCD_DATA_DIR=|ETCD_CONFIG_FILE=|ETCD_CONF_FILE=f"}, {`wal-dir: ""`}, {"--data-dir=kvd@a/my__data__dir"},
		{"ETCD_CLIENT_AUTH=false"}, {kubeadm, "ETCD_CLIENT_AUTH=true"}, {"dir: &d d\ndata-dir: *d"},
	} {
		require.NoError(t, start(t, settings...), settings)
	}
}
