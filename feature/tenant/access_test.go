package tenant

import (
	"crypto/tls"
	"crypto/x509"
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/peer"

	"github.com/kvd-io/kvd/config"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/version"
)

// viewWith returns the view of a host cluster without authentication that has some tenants.
func viewWith(t *testing.T, level version.Level, tenants ...*kvdpb.Tenant) *clusterstate.View {
	tenantMembers := []*kvdpb.Seat{{Host: 101, Replica: 1}}
	bootstrap, err := clusterstate.TenantBootstrap(&kvdpb.Tenant{ClusterId: 100, Founders: 1, Level: uint32(level), Seats: tenantMembers}, nil)
	require.NoError(t, err)
	commands := []any{bootstrap.Init, &kvdpb.Claim{Member: 101, Replica: 1, Incarnation: 1}, &kvdpb.PlacementServing{Epoch: 1, WindowEnd: 100}}
	for i, one := range tenants {
		one.Number, one.Version, one.ClusterId, one.Founders, one.Seats = uint32(i+1), 1, uint64(1000*(i+1)), 1, tenantMembers
		commands = append(commands, put(one))
	}
	s := clusterstate.NewState()
	for _, c := range commands {
		cmd := clusterstate.Command(c)
		cmd.Epoch = s.Own.Epoch
		res := s.Apply(cmd)
		require.Zero(t, res.GetRejection(), res.GetReason())
	}
	return s.View(nil, 1)
}

func TestTenantWithoutCAIsRejectedIfItsClientsCouldAccessHostCluster(t *testing.T) {
	c := &Config{Flags: &config.Config{}, TLS: &tls.Config{}}
	ca := issue(t, "a", 1, nil, true).pem
	isolated := viewWith(t, version.Level5,
		&kvdpb.Tenant{Name: "a", ClientCa: ca},
		&kvdpb.Tenant{Name: "deleted", State: kvdpb.Tenant_DELETED},
		&kvdpb.Tenant{Name: "restoring", State: kvdpb.Tenant_RESTORING})
	plain := &kvdpb.Tenant{Name: "x"}
	require.NoError(t, c.checkHostAccess(isolated, plain, nil), "the host cluster does not rely on certificates")
	require.ErrorContains(t, c.checkHostAccess(isolated, &kvdpb.Tenant{ClientCa: ca}, nil), "--tenant-allow-host-access")

	c.Flags.ClientTLS.ClientCertAuth = true
	for what, number := range map[string]uint32{"removing a CA": 1, "finishing a restore": 3, "creating a tenant": 4} {
		require.ErrorContains(t, c.checkHostAccess(isolated, plain, isolated.Tenant(number)), "needs a client CA", what)
	}
	require.NoError(t, c.checkHostAccess(isolated, plain, isolated.Tenant(2)), "undeleting a tenant as it was")
	require.NoError(t, c.checkHostAccess(isolated, &kvdpb.Tenant{ClientCa: ca}, nil))
	require.Empty(t, c.hostAccessProblems(isolated))
	require.False(t, hostIsOpen(c.Flags, isolated))

	existing := viewWith(t, version.Level4, &kvdpb.Tenant{Name: "old"})
	require.True(t, hostIsOpen(c.Flags, existing), "the clients of the tenant have certificates for the host cluster")
	require.ErrorContains(t, c.checkHostAccess(existing, plain, nil), "needs a client CA")
	require.NoError(t, c.checkHostAccess(existing, &kvdpb.Tenant{ClientCa: ca}, existing.Tenant(1)))

	c.Flags.Tenants.AllowHostAccess = true
	require.NoError(t, c.checkHostAccess(isolated, plain, nil))
	require.Len(t, c.hostAccessProblems(existing), 1, "the flag does not silence the status")
}

func TestOpenMarkNeedsLevel11AndNoClientCA(t *testing.T) {
	c, tenant := &Config{Flags: &config.Config{}}, &kvdpb.Tenant{Limits: &kvdpb.TenantLimits{}}
	open, v := &kvdpb.TenantSettings{Open: new(true)}, viewWith(t, version.Level11)
	require.ErrorContains(t, c.applySettings(viewWith(t, version.Level10), tenant, open), "level 11")
	require.NoError(t, c.applySettings(v, tenant, open))
	require.True(t, tenant.Open)
	require.NoError(t, c.applySettings(v, tenant, &kvdpb.TenantSettings{ClientCa: issue(t, "a", 1, nil, true).pem}))
	require.False(t, tenant.Open, "removing the CA later must not open the tenant")
	require.ErrorContains(t, c.applySettings(v, tenant, open), "it has a client CA")
}

func TestImportCannotEnableAuthenticationInTenantOfOpenHost(t *testing.T) {
	flags, v, users := &config.Config{}, viewWith(t, version.Level10), &kvdpb.AuthState{Enabled: true}
	require.Error(t, CheckTenantRequest(flags, v, &kvdpb.StandbyUsersRequest{Users: users}))
	require.Error(t, CheckTenantRequest(flags, v, &kvdpb.RestoreFinishRequest{Users: users}))
	require.NoError(t, CheckTenantRequest(flags, v, &kvdpb.RestoreFinishRequest{}))
}

func TestTenantThatIsNotRunningMayBeProtected(t *testing.T) {
	check := func(state kvdpb.Tenant_State, report *kvdpb.SeatReport) error {
		status := &kvdpb.TenantStatus{Tenant: &kvdpb.Tenant{State: state}, Seats: []*kvdpb.SeatStatus{{}, {Report: report}}}
		_, err := checkNoneProtected("change", []described{{TenantStatus: status}})
		return err
	}
	require.NoError(t, check(kvdpb.Tenant_SERVING, &kvdpb.SeatReport{Serving: true}))
	require.NoError(t, check(kvdpb.Tenant_RESTORING, nil), "a failed restore can be purged")
	require.ErrorContains(t, check(kvdpb.Tenant_SERVING, &kvdpb.SeatReport{Lacks: "it is starting"}), "it is not running")
	require.ErrorContains(t, check(kvdpb.Tenant_DELETED, nil), "--tenant-allow-host-access")
}

// The team's CA chains to the members' CA through an intermediate that no bundle contains.
func TestTenantCAIsRejectedInOtherClusters(t *testing.T) {
	root := issue(t, "root", 1, nil, true)
	middle := issue(t, "middle", 2, root, true)
	team := issue(t, "team", 3, middle, true)
	chain := func(issuer *authority, rest ...*authority) [][]*x509.Certificate {
		all := []*x509.Certificate{issue(t, "root", 9, issuer, false).cert, issuer.cert}
		for _, a := range rest {
			all = append(all, a.cert)
		}
		return [][]*x509.Certificate{all}
	}
	v := viewWith(t, version.Level10)
	tenants := []*kvdpb.Tenant{{Name: "a", ReservedCaKeys: keysToReserve(team.pem)}}

	verified := 0
	reloaded := &tls.Config{VerifyConnection: func(tls.ConnectionState) error { verified++; return nil }}
	port := &tls.Config{GetConfigForClient: func(*tls.ClientHelloInfo) (*tls.Config, error) { return reloaded, nil }}
	port, err := RejectTenantCAs(port, func() []*kvdpb.Tenant { return tenants }).GetConfigForClient(nil)
	require.NoError(t, err)
	connect := func(chains [][]*x509.Certificate) error {
		return port.VerifyConnection(tls.ConnectionState{VerifiedChains: chains})
	}
	require.ErrorContains(t, connect(chain(team, middle, root)), "client CA of tenant a")
	require.Error(t, connect(chain(issue(t, "below", 4, team, true), team, middle, root)))
	require.Error(t, connect(chain(issue(t, "renewed", 3, middle, true), middle, root)))
	require.NoError(t, connect(chain(issue(t, "sibling", 5, middle, true), middle, root)))
	require.NoError(t, connect(nil))
	require.Equal(t, 2, verified, "the port's own check still runs")
	require.NoError(t, checkChains(tenants, chain(team)), "the tenant itself")

	// An administrator cannot make the CA that issued their own certificate a tenant's client CA.
	c := &Config{Flags: &config.Config{}}
	caller := &peer.Peer{AuthInfo: credentials.TLSInfo{State: tls.ConnectionState{VerifiedChains: chain(team, middle, root)}}}
	tenant, given := &kvdpb.Tenant{ClientCa: team.pem}, &kvdpb.TenantSettings{ClientCa: team.pem}
	require.NoError(t, c.checkCA(t.Context(), v, tenant, 0, given))
	require.ErrorContains(t, c.checkCA(peer.NewContext(t.Context(), caller), v, tenant, 0, given), "a CA that the members trust")
}

func TestMemberThatStartedWithoutQuorumDoesNotDenyATenant(t *testing.T) {
	k := newSupervisor(&Config{})
	require.ErrorContains(t, k.explainUnknown("a"), "without quorum")
	close(k.started)
	require.ErrorContains(t, k.explainUnknown("a"), "there is no tenant")
}
