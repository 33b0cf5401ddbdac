package firstday

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/internal/testutil"
	"github.com/kvd-io/kvd/version"
)

// tenantPorts is how many ports each member has for tenants.
const tenantPorts = 8

// prepared is a cluster that was configured by `kvctl cert init`. Its members run in the
// directories prod/members/NAME, and its shell uses root's context.
type prepared struct {
	// owner is the test whose end stops the members, even if a subtest has restarted them.
	owner *testing.T
	sh    *shell
	// initial holds the arguments of `kvctl cert init` that name the members.
	initial []string
	// ports holds the client port of each member. Its peer port and its tenant ports follow.
	ports   map[string]int
	running map[string]*job
}

// prepare configures a cluster without starting it.
func prepare(t *testing.T, programs string, members ...string) *prepared {
	p := &prepared{
		sh:    newShell(t, programs, "KVCTL_COMMAND_TIMEOUT=1m", "KVCTL_DIAL_TIMEOUT=1m"),
		owner: t, ports: map[string]int{}, running: map[string]*job{},
	}
	for _, name := range members {
		p.initial = append(p.initial, p.reserve(t, name))
	}
	p.init(t, "prod")
	p.sh.run(t, "kvctl context use prod")
	return p
}

// securedCluster starts the cluster on which the guides run. It has the user app, which is limited
// to /app/, and the tenant neighbor, which has the first tenant port.
func securedCluster(t *testing.T, programs string, members ...string) *prepared {
	p := prepare(t, programs, members...)
	p.serve(t, "", members...)
	p.awaitNewestLevel(t)
	p.sh.run(t, `kvctl cert add-user prod app --readwrite /app/
kvctl tenant create neighbor
kvctl --tenant neighbor put secret intact`)
	p.sh.retry(t, "kvctl status")
	return p
}

// requireSecured checks that the guides have neither opened the cluster nor lost its tenant.
// flags are added to the reads of the user app.
func (p *prepared) requireSecured(t *testing.T, flags ...string) {
	t.Helper()
	require.Equal(t, "intact\n", p.sh.retry(t, "kvctl --tenant neighbor get secret --print-value-only"))
	asApp := func(command string) string {
		return p.as("prod", "app", "m1") + command + " " + strings.Join(flags, " ")
	}
	p.sh.run(t, asApp("get /app/"))
	for _, command := range []string{"get /other", "--tenant neighbor get secret"} {
		_, err := p.sh.try(t, asApp(command))
		require.ErrorContains(t, err, "permission denied")
	}
}

func (p *prepared) awaitNewestLevel(t *testing.T) {
	t.Helper()
	p.sh.retry(t, fmt.Sprintf(`kvctl cluster versions -w json | grep -E '"level": *%d\b'`, version.Settled))
}

// reserve chooses a member's ports, and returns its argument for `kvctl cert`.
func (p *prepared) reserve(t *testing.T, name string) string {
	ports, err := testutil.ReservePorts(2 + tenantPorts)
	require.NoError(t, err)
	for _, port := range ports {
		t.Cleanup(port.Release)
	}
	p.ports[name] = ports[0].Number
	return name + "=" + p.address(name)
}

func (p *prepared) address(name string) string { return fmt.Sprint("127.0.0.1:", p.ports[name]) }

func (p *prepared) peerAddress(name string) string { return fmt.Sprint("127.0.0.1:", p.ports[name]+1) }

func (p *prepared) firstTenantPort(name string) int { return p.ports[name] + 2 }

func (p *prepared) init(t *testing.T, dir string) {
	p.sh.run(t, "kvctl cert init "+dir+" --config-dir . --data-dir data "+strings.Join(p.initial, " "))
}

// start starts a member with one more line in its configuration file.
func (p *prepared) start(setting, name string) *job {
	first := p.firstTenantPort(name)
	setting += fmt.Sprintf("\ntenant-ports: %d-%d\nbcrypt-cost: 4", first, first+tenantPorts-1)
	p.running[name] = p.sh.start(p.owner, fmt.Sprintf(
		"cd prod/members/%s; { cat kvd.yaml; echo '%s'; } >edited.yaml; exec kvd --config-file edited.yaml", name, setting))
	return p.running[name]
}

// serve starts members and waits until they are ready.
func (p *prepared) serve(t *testing.T, setting string, names ...string) {
	t.Helper()
	for _, name := range names {
		p.start(setting, name)
	}
	for _, name := range names {
		p.running[name].await(t, "ready to serve client requests", 1)
	}
}

func (p *prepared) killAll() {
	for _, member := range p.running {
		member.kill()
	}
}

// as returns the beginning of a kvctl command line that connects to one member with a user's
// certificate. dir is the `kvctl cert init` directory that holds the certificate.
func (p *prepared) as(dir, user, member string) string {
	return fmt.Sprintf("kvctl --endpoints https://127.0.0.1:%d --cacert %s/users/%s/ca.crt "+
		"--cert %[2]s/users/%[3]s/client.crt --key %[2]s/users/%[3]s/client.key ", p.ports[member], dir, user)
}
