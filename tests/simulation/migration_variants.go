package simulation

import (
	"context"
	"errors"
	"math/rand/v2"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"

	"github.com/kvd-io/kvd/internal/netutil"
)

var migrationFlags = []string{"--tenant-ports=23800-23809", "--auth-token-ttl=1000000"}

// migrationVariant selects the features that a simulated migration is combined with.
type migrationVariant struct {
	sourceAuth, destAuth     bool
	sourceTenant, destTenant bool
	secondStandby, rollsBack bool
}

func newMigrationVariant(rng *rand.Rand) migrationVariant {
	oneIn := func(n int) bool { return rng.IntN(n) == 0 }
	return migrationVariant{
		sourceAuth: oneIn(3), destAuth: oneIn(2), sourceTenant: oneIn(4), destTenant: oneIn(3), secondStandby: oneIn(2), rollsBack: oneIn(2),
	}
}

func (v migrationVariant) keepsUsers() bool { return v.destAuth && !v.sourceAuth }

// prepareClusters configures the source, and starts the clusters that become its standbys.
func (x *migration) prepareClusters() {
	x.Note("variant %+v", x.migrationVariant)
	if x.sourceTenant {
		moveIntoTenant(x.round)
	}
	if x.sourceAuth {
		enableAuth(x.round)
	}
	x.dest = x.startDestination(pick(x.rng, []int{1, 3}))
	if x.secondStandby {
		x.rival = x.startDestination(1)
	}
}

func (x *migration) startDestination(members int) *round {
	r := &round{World: x.World, rng: x.newRand(), plan: &plan{
		initialMembers: members, splitKeys: pick(x.rng, [][]string{nil, {"k01/1", "lock/1"}}),
		features: []feature{{flags: func(*member) []string { return migrationFlags }}},
	}}
	r.startCluster()
	r.until(recoveryTimeout, "the destination is healthy", r.healthy)
	if x.destTenant {
		moveIntoTenant(r)
	}
	if x.destAuth {
		enableAuth(r)
	}
	if x.sourceAuth { // copying the users invalidates all tokens
		for _, m := range r.members {
			config := clientv3.Config{Endpoints: m.cli.Endpoints(), Logger: zap.NewNop(), DialOptions: []grpc.DialOption{grpc.WithNoProxy()}}
			_ = m.cli.Close()
			r.until(recoveryTimeout, "logging in", func(context.Context) (err error) {
				m.cli, err = x.connectAsRoot(config)
				return err
			})
		}
	}
	return r
}

// connectAsRoot returns a client that logs in whenever its cluster requires it, as kvctl does.
func (x *migration) connectAsRoot(config clientv3.Config) (*clientv3.Client, error) {
	if x.sourceAuth || x.destAuth {
		config.Username, config.Password = "root", "secret"
		netutil.UseRelogin(&config)
	}
	return clientv3.New(config)
}

// addDestinationRole adds a role to a destination that keeps its own users.
func (x *migration) addDestinationRole() {
	if !x.keepsUsers() {
		return
	}
	x.destRoles = []string{"app", "guest", "root"}
	x.until(recoveryTimeout, "adding a role to the standby", func(ctx context.Context) error {
		if _, err := x.dest.anyClient(x.rng).RoleAdd(ctx, "app"); !errors.Is(err, rpctypes.ErrRoleAlreadyExist) {
			return err
		}
		return nil
	})
}

// checkSecured checks that the migration has neither opened the destination nor changed whether the
// source requires authentication.
func (x *migration) checkSecured() {
	x.until(recoveryTimeout, "reading the authentication status", func(ctx context.Context) error {
		from, errFrom := x.anyClient(x.rng).AuthStatus(ctx)
		to, errTo := x.dest.anyClient(x.rng).AuthStatus(ctx)
		err := errors.Join(errFrom, errTo)
		if err == nil && (from.Enabled != x.sourceAuth || to.Enabled != (x.sourceAuth || x.destAuth)) {
			x.Fail("authentication has changed: enabled is %t in the source and %t in the destination", from.Enabled, to.Enabled)
		}
		return err
	})
}
