package main

import (
	"cmp"
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/transport"
	"go.etcd.io/etcd/client/pkg/v3/types"
	"golang.org/x/sys/unix"

	"github.com/kvd-io/kvd/auth"
	"github.com/kvd-io/kvd/config"
	"github.com/kvd-io/kvd/datadir"
	"github.com/kvd-io/kvd/internal/certfile"
	"github.com/kvd-io/kvd/internal/passwords"
	"github.com/kvd-io/kvd/server"
)

const (
	// lookupTimeout limits the DNS queries of a check.
	lookupTimeout = 5 * time.Second
	// renewalTime is how long before its expiry a certificate gets a warning.
	renewalTime = 30 * 24 * time.Hour
)

// checkMachine checks a configuration against this machine's directories, certificates and
// addresses, without changing anything. The member's identity and addresses are checked only if the
// configuration is valid (good).
func (r *checkReport) checkMachine(cfg *config.Config, good bool) {
	if good {
		r.member(cfg)
		r.ports(cfg)
	}
	r.certificates(cfg)
	r.wrong("auth-token", auth.CheckTokenOption(cfg.AuthToken))
	r.access(cfg)
	r.log(cfg)
}

func (r *checkReport) means(topic, format string, args ...any) {
	r.Meaning = append(r.Meaning, checkTopic{topic, fmt.Sprintf(format, args...)})
}

func (r *checkReport) wrong(setting string, err error) {
	if err != nil {
		r.Problems = append(r.Problems, checkFinding{Setting: setting, Text: fmt.Sprintf("--%s: %v", setting, err)})
	}
}

func (r *checkReport) warn(setting, format string, args ...any) {
	r.Warnings = append(r.Warnings, checkFinding{Setting: setting, Text: fmt.Sprintf(format, args...)})
}

// member adds the member's identity to the report. The identity comes from the data directory or,
// if the directory is new, from the configuration.
func (r *checkReport) member(cfg *config.Config) {
	r.wrong("config-file", checkService(cfg, fileExists))
	r.wrong("data-dir", checkNewDirectory(cfg))
	if cfg.AdoptEtcd && r.adoption(cfg) {
		return
	}
	identity, err := datadir.Look(cfg.DataDir)
	if err != nil {
		r.wrong("data-dir", err)
		return
	}
	r.writableDirs(cfg)
	ctx, cancel := context.WithTimeout(context.Background(), lookupTimeout)
	defer cancel()
	if err := server.CheckDataDir(ctx, cfg); err != nil {
		r.wrong("data-dir", err)
		return
	}
	if identity != nil && !identity.Left {
		r.means("member", "%s restarts as member %x of cluster %x with the data in %s; the --initial-* settings are ignored",
			cfg.Name, uint64(identity.MemberID), uint64(identity.ClusterID), cfg.DataDir)
		if identity.Incarnation != 0 {
			r.means("incarnation", "%016x", uint64(identity.Incarnation))
		}
		return
	}
	if identity != nil || cfg.JoinsByItself() {
		r.means("member", "%s starts in %s and asks to join the cluster at %s", cfg.Name, cfg.DataDir, cfg.Join)
		return
	}
	bootstrap, err := cfg.Bootstrap(ctx)
	if err != nil {
		r.wrong("initial-cluster", err)
		return
	}
	names := slices.Sorted(maps.Keys(bootstrap.Members))
	if bootstrap.New {
		r.means("member", "%s starts in %s and bootstraps a new cluster of %d: %s",
			cfg.Name, cfg.DataDir, len(names), strings.Join(names, ", "))
		return
	}
	r.means("member", "%s starts in %s and joins the running cluster of %s; add it there first (kvctl member add)",
		cfg.Name, cfg.DataDir, strings.Join(slices.DeleteFunc(names, func(name string) bool { return name == cfg.Name }), ", "))
}

func (r *checkReport) writableDirs(cfg *config.Config) {
	r.wrong("data-dir", writable(cfg.DataDir))
	if cfg.WALDir != "" {
		r.wrong("wal-dir", writable(cfg.WALDir))
	}
}

// writable returns an error if a directory cannot be written to or created.
func writable(path string) error {
	path, err := filepath.Abs(path)
	if err != nil {
		return err
	}
	for {
		info, err := os.Stat(path)
		switch {
		case errors.Is(err, fs.ErrNotExist) && filepath.Dir(path) != path:
			path = filepath.Dir(path)
			continue
		case err != nil:
			return err
		case !info.IsDir():
			return fmt.Errorf("%s is a file, not a directory", path)
		}
		if err := unix.Access(path, unix.W_OK|unix.X_OK); err != nil {
			return fmt.Errorf("%s is not writable by the current user: %w", path, err)
		}
		return nil
	}
}

// ports adds the member's client and peer addresses and their TLS settings to the report, and
// checks that the listen addresses can be bound.
func (r *checkReport) ports(cfg *config.Config) {
	for _, port := range []struct {
		topic                 string
		listening, advertised types.URLs
		tls                   *transport.TLSInfo
		auto                  bool
	}{
		{"clients", cfg.ListenClientURLs, cfg.AdvertiseClientURLs, &cfg.ClientTLS, cfg.ClientAutoTLS},
		{"members", cfg.ListenPeerURLs, cfg.AdvertisePeerURLs, &cfg.PeerTLS, cfg.PeerAutoTLS},
	} {
		guard := "without TLS"
		if config.Secure(port.listening) {
			guard = "with TLS"
			switch {
			case port.tls.TrustedCAFile != "" || port.tls.ClientCertAuth:
				guard += ", client certificates required (" + cmp.Or(port.tls.TrustedCAFile, "system CAs") + ")"
			case port.auto && port.tls.Empty():
				guard += " (self-signed certificate)"
			}
		}
		r.means(port.topic, "%s, advertised as %s, %s", port.listening, port.advertised, guard)
	}
	for _, port := range []struct {
		flag string
		urls types.URLs
	}{
		{"listen-peer-urls", cfg.ListenPeerURLs}, {"listen-client-urls", cfg.ListenClientURLs},
		{"listen-client-http-urls", cfg.ListenClientHTTPURLs}, {"listen-metrics-urls", cfg.ListenMetricsURLs},
	} {
		for _, u := range port.urls {
			if u.Scheme == "unix" || u.Scheme == "unixs" {
				continue
			}
			switch err := bindable(u.Host); {
			case errors.Is(err, unix.EADDRINUSE):
				r.warn(port.flag, "%s is already in use, which is expected if this member is running", u.Host)
			case errors.Is(err, unix.EADDRNOTAVAIL):
				r.wrong(port.flag, fmt.Errorf("the address of %s does not belong to this machine", u.String()))
			case err != nil:
				r.wrong(port.flag, fmt.Errorf("%s: %w", u.String(), err))
			}
		}
	}
}

// bindable returns an error if an address cannot be bound. It does not listen, so it accepts no
// connection and does not block a member that starts at the same time.
func bindable(hostport string) error {
	address, err := net.ResolveTCPAddr("tcp", hostport)
	if err != nil {
		return err
	}
	family, to := unix.AF_INET6, unix.Sockaddr(&unix.SockaddrInet6{Port: address.Port, Addr: [16]byte(address.IP.To16())})
	if four := address.IP.To4(); four != nil {
		family, to = unix.AF_INET, &unix.SockaddrInet4{Port: address.Port, Addr: [4]byte(four)}
	}
	socket, err := unix.Socket(family, unix.SOCK_STREAM, 0)
	if err != nil {
		return err
	}
	defer unix.Close(socket)
	if err := unix.SetsockoptInt(socket, unix.SOL_SOCKET, unix.SO_REUSEADDR, 1); err != nil {
		return err
	}
	return unix.Bind(socket, to)
}

// certificates reports the expiry and host names of the certificates of both ports.
func (r *checkReport) certificates(cfg *config.Config) {
	wrong := cfg.CheckTLS()
	for _, err := range wrong {
		r.Problems = append(r.Problems, checkFinding{Text: err.Error()})
	}
	if len(wrong) > 0 {
		return
	}
	for _, port := range []struct {
		flag, path string
		advertised types.URLs
	}{
		{"cert-file", cfg.ClientTLS.CertFile, cfg.AdvertiseClientURLs},
		{"peer-cert-file", cfg.PeerTLS.CertFile, cfg.AdvertisePeerURLs},
	} {
		if port.path == "" {
			continue
		}
		chain := certfile.Certificates(port.path)
		if len(chain) == 0 {
			r.wrong(port.flag, fmt.Errorf("%s contains no certificate", port.path))
			continue
		}
		certificate := chain[0]
		left := time.Until(certificate.NotAfter)
		r.means("certificate", "%s is valid until %s, %d days from now",
			port.path, certificate.NotAfter.UTC().Format(time.DateOnly), int(left/(24*time.Hour)))
		switch {
		case left <= 0:
			r.warn(port.flag, "%s has expired: clients and peers that verify it will reject this member", port.path)
		case left < renewalTime:
			r.warn(port.flag, "%s expires in %d days", port.path, int(left/(24*time.Hour)))
		case time.Until(certificate.NotBefore) > 0:
			r.warn(port.flag, "%s is not valid before %s", port.path, certificate.NotBefore.UTC().Format(time.RFC3339))
		}
		for _, u := range port.advertised {
			if err := certificate.VerifyHostname(u.Hostname()); u.Scheme == "https" && err != nil {
				r.warn(port.flag, "%s is not valid for %s, which the member advertises: %v", port.path, u.Host, err)
			}
		}
		if port.flag == "cert-file" {
			r.tenantNames(cfg, certificate)
		}
	}
}

// tenantNames warns if the client port's certificate lacks the wildcard for the tenants' names.
// Tenants may have their own certificates instead, which kvctl status checks.
func (r *checkReport) tenantNames(cfg *config.Config, certificate *x509.Certificate) {
	t := &cfg.Tenants
	if t.Domain != "" && t.CertDir == "" && config.Secure(cfg.AdvertiseClientURLs) && certificate.VerifyHostname("any-tenant."+t.Domain) != nil {
		r.warn("tenant-domain", "the certificate %s is not valid for *.%s, so clients cannot verify a tenant that it does not name",
			cfg.ClientTLS.CertFile, t.Domain)
	}
}

// access adds the access control settings to the report. It warns if the peer port would accept
// client certificates, and checks root's password file.
func (r *checkReport) access(cfg *config.Config) {
	if certfile.PeerPortAcceptsClients(&cfg.ClientTLS, &cfg.PeerTLS) && config.Secure(cfg.ListenPeerURLs) {
		r.warn(certfile.Setting, "%s: %s", certfile.Risk, certfile.Advice)
	}
	if cfg.AuthBootstrap {
		r.means("auth", "authentication is enabled before the member serves clients")
	}
	if cfg.RootPasswordFile != "" {
		_, err := passwords.ReadFile(cfg.RootPasswordFile)
		r.wrong("auth-bootstrap-password-file", err)
	}
}

// log reports the log settings, and checks that the log files can be written.
func (r *checkReport) log(cfg *config.Config) {
	r.means("log", "%s and above, as %s, to %s", strings.ToLower(cfg.LogLevel),
		cfg.LogFormat, strings.ReplaceAll(strings.Join(cfg.LogOutputs, ", "), "default", "stderr"))
	for _, output := range cfg.LogOutputs {
		if !slices.Contains([]string{"default", "stderr", "stdout", "systemd/journal"}, output) {
			directory := filepath.Dir(output)
			if _, err := os.Stat(directory); err != nil {
				r.wrong("log-outputs", err)
				continue
			}
			r.wrong("log-outputs", writable(directory))
		}
	}
}
