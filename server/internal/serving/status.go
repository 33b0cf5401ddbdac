package serving

import (
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/server/condition"
	"github.com/kvd-io/kvd/server/config"
)

// openCondition makes what tells how the cluster is.
func (c *Server) openCondition() {
	c.condition = condition.New(condition.Config{
		Member: c.Identity.Member, Placement: c.Placement, Space: c.Space, Dirs: c.Host.Disks.Dirs, Shards: c.settledShards, Safety: c.Safety.LookAt, Ready: c.Safety.Ready, Alive: c.Alive,
		Conn:         c.Conn,
		Size:         c.storage.live,
		HistoryShare: c.storage.historyShare,
		Certificates: c.certificates, Damaged: c.Manager.Damaged, Decisions: c.Operations.Decisions,
		Busiest: c.usage.Busiest, Work: c.usage.Work,
		Peers: c.Mesh.Peers, Archiver: c.archiver.Describe, Tenant: c.tenantName, Copying: c.copyingShards,
		Election: c.Config.ElectionTimeout, Logger: c.Log.Named("condition"),
	})
	c.condition.Register(c.Mesh.Registrar())
}

// tenantName returns the current name of a tenant; empty for the host cluster.
func (c *Server) tenantName() string {
	if c.Tenant == nil {
		return ""
	}
	return c.Tenant().Name
}

// certificates tells how long the certificates that this member uses are valid. Those of a port
// that is not secure are not used.
func (c *Server) certificates() []*kvdpb.CertificateLife {
	if c.Tenant != nil { // a tenant has no ports
		return condition.Certificates(nil, time.Now())
	}
	made := filepath.Join(c.Config.DataDir, "fixtures") + string(filepath.Separator)
	named := func(setting, auto, path string) condition.CertificateFile {
		if strings.HasPrefix(path, made) {
			setting = auto
		}
		return condition.CertificateFile{Setting: setting, Path: path}
	}
	var files []condition.CertificateFile
	if config.Secure(slices.Concat(c.Config.ListenClientURLs, c.Config.ListenClientHTTPURLs, c.Config.ListenMetricsURLs)) {
		port := &c.Config.ClientTLS
		files = append(files, named("cert-file", "auto-tls", port.CertFile),
			condition.CertificateFile{Setting: "client-cert-file", Path: port.ClientCertFile},
			condition.CertificateFile{Setting: "trusted-ca-file", Path: port.TrustedCAFile, Authorities: true})
	}
	if config.Secure(c.Config.ListenPeerURLs) {
		port := &c.Config.PeerTLS
		files = append(files, named("peer-cert-file", "peer-auto-tls", port.CertFile),
			condition.CertificateFile{Setting: "peer-client-cert-file", Path: port.ClientCertFile},
			condition.CertificateFile{Setting: "peer-trusted-ca-file", Path: port.TrustedCAFile, Authorities: true})
	}
	return condition.Certificates(files, time.Now())
}
