package tenants

import (
	"bytes"
	"crypto/x509"
	"encoding/pem"
	"math"
	"os"
	"slices"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/server/config"
)

const (
	// maxTenants bounds the records, maxCABytes what one has of certificates.
	maxTenants = 20000
	maxCABytes = 8 << 10
	// maxLimit is far from where sums of limits overflow.
	maxLimit = math.MaxInt64 >> 8
)

// defaultLimits bound what clients could otherwise take of a host's disk and memory.
func defaultLimits() *kvdpb.TenantLimits {
	return &kvdpb.TenantLimits{Bytes: 8 << 30, Connections: 1000, Watches: 100_000, Shards: 64}
}

func invalid(format string, args ...any) error {
	return status.Errorf(codes.InvalidArgument, "kvd: "+format, args...)
}

func refused(format string, args ...any) error {
	return status.Errorf(codes.FailedPrecondition, "kvd: "+format, args...)
}

func checkName(name string) error {
	if !config.IsLabel(name) {
		return invalid("%.80q cannot be a tenant's name, which is part of a name in the DNS: up to 63 small letters, digits, and hyphens between them", name)
	}
	return nil
}

// free refuses a name that a tenant has.
func free(v *clusterstate.View, name string) error {
	if err := checkName(name); err != nil {
		return err
	}
	if v.TenantNamed(name) != nil {
		return status.Errorf(codes.AlreadyExists, "kvd: there is a tenant %s already", name)
	}
	return nil
}

// settle changes a record as settings say.
func (c *Config) settle(v *clusterstate.View, t *kvdpb.Tenant, s *kvdpb.TenantSettings) (err error) {
	if s == nil {
		return nil
	}
	for _, l := range []struct{ to, given *uint64 }{
		{&t.Limits.Bytes, s.Bytes}, {&t.Limits.Requests, s.Requests}, {&t.Limits.Writes, s.Writes}, {&t.Limits.Traffic, s.Traffic},
		{&t.Limits.Connections, s.Connections}, {&t.Limits.Watches, s.Watches}, {&t.Limits.Shards, s.Shards},
	} {
		if *l.to = clusterstate.OrDefault(l.given, *l.to); *l.to > maxLimit {
			return invalid("a limit of %d is too large: 0 is none", *l.to)
		}
	}
	if s.ClientCa != nil {
		if t.ClientCa, err = certificatesOf(s.ClientCa); err != nil {
			return err
		}
	}
	switch {
	case s.Port == nil:
	case !*s.Port:
		t.Port = 0
	case t.Port == 0:
		t.Port, err = c.freePort(v, t.Number)
	}
	return err
}

// freePort chooses a place among the ports. It goes round with the numbers, so that the clients of
// a tenant that is gone do not soon meet another one.
func (c *Config) freePort(v *clusterstate.View, number uint32) (uint32, error) {
	n := uint32(c.Flags.Tenants.Ports())
	if n == 0 {
		return 0, refused("a tenant can have a port where the members are started with --tenant-ports")
	}
	taken := map[uint32]bool{}
	for _, t := range v.Tenants() {
		taken[t.Port] = true
	}
	for i := range n {
		if place := (number-1+i)%n + 1; !taken[place] {
			return place, nil
		}
	}
	return 0, refused("all %d of --tenant-ports are taken, by deleted tenants too: purge those, give the members more, or do without by --port=false", n)
}

// certificatesOf returns the certificates of a text in PEM form, and nothing else of it.
func certificatesOf(text []byte) (clean []byte, err error) {
	if len(text) > 4*maxCABytes {
		return nil, invalid("the client CA has %d bytes; %d is the most", len(text), maxCABytes)
	}
	for block, rest := pem.Decode(text); block != nil; block, rest = pem.Decode(rest) {
		if _, err := x509.ParseCertificate(block.Bytes); err != nil {
			return nil, invalid("the client CA holds a %.40s that is no certificate: %v", block.Type, err)
		}
		clean = append(clean, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: block.Bytes})...)
	}
	switch {
	case len(clean) == 0 && len(text) > 0:
		return nil, invalid("the client CA holds no certificate in PEM form")
	case len(clean) > maxCABytes:
		return nil, invalid("the client CA has %d bytes; %d is the most", len(clean), maxCABytes)
	}
	return clean, nil
}

// ownCA refuses a CA that the first cluster or another tenant trusts: a certificate for root would
// be one for both. but is a tenant that does not count.
func (c *Config) ownCA(v *clusterstate.View, t *kvdpb.Tenant, but uint32) error {
	if len(t.ClientCa) == 0 {
		return nil
	}
	own := blocksOf(t.ClientCa)
	shares := func(text []byte) bool {
		return slices.ContainsFunc(blocksOf(text), func(b []byte) bool {
			return slices.ContainsFunc(own, func(o []byte) bool { return bytes.Equal(o, b) })
		})
	}
	for _, path := range []string{c.Flags.ClientTLS.TrustedCAFile, c.Flags.PeerTLS.TrustedCAFile} {
		if text, err := os.ReadFile(path); err == nil && shares(text) {
			return refused("the members trust this CA themselves, so the tenant's clients would get in there: give it a CA of its own")
		}
	}
	for _, other := range v.Tenants() {
		if other.Number != t.Number && other.Number != but && other.State == kvdpb.Tenant_SERVING && shares(other.ClientCa) {
			return refused("tenant %s has this CA, so the clients of each would get in at the other: give it a CA of its own by --client-ca", other.Name)
		}
	}
	return nil
}

func blocksOf(text []byte) (all [][]byte) {
	for block, rest := pem.Decode(text); block != nil; block, rest = pem.Decode(rest) {
		all = append(all, block.Bytes)
	}
	return all
}

// notes are what whoever has made or changed a tenant should know.
func (c *Config) notes(t *kvdpb.Tenant) (notes []string) {
	if t.State != kvdpb.Tenant_SERVING {
		return nil
	}
	if t.Port == 0 && c.Flags.Tenants.Domain == "" {
		notes = append(notes, "it has no port, and the members have no --tenant-domain: it is reached by kvctl --tenant "+t.Name+" alone")
	}
	if len(t.ClientCa) > 0 && c.TLS == nil {
		notes = append(notes, "it has a client CA, and this member serves clients without TLS: none gets in here")
	}
	if !c.First.Auth().Enabled() && !c.Flags.ClientTLS.ClientCertAuth {
		notes = append(notes, "the first cluster has neither users nor client certificates: whoever reaches it is root of every tenant")
	}
	return notes
}
