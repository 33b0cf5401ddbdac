package firstday

import (
	"fmt"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
)

var preparedMembers = []string{"m1", "m2", "m3"}

// TestVolumeRestoreAndCAReplacementWorkWithTLSAndAuth follows the steps for volume snapshots in
// docs/recovery.md and for leaked keys in docs/security.md, with TLS and authentication. Each step
// continues from the previous one.
func TestVolumeRestoreAndCAReplacementWorkWithTLSAndAuth(t *testing.T) {
	if testing.Short() {
		t.Skip("starts three members several times")
	}
	t.Parallel()
	p := prepare(t, install(t), preparedMembers...)
	p.serve(t, "", preparedMembers...)
	p.sh.run(t, "kvctl cert add-user prod app --readwrite /app/; kvctl put /app/early v")

	p.snapshotVolumes(t)

	p.continueFromOneMember(t)
	p.recoverFromAllVolumes(t)
	p.replaceCAs(t)
}

// check verifies that the cluster is healthy, that it has exactly the given keys under /app/, and
// that the user app cannot read outside that prefix.
func (p *prepared) check(t *testing.T, dir string, keys ...string) {
	t.Helper()
	awaitMembers(t, p.sh, preparedMembers...)
	for _, name := range preparedMembers {
		require.Equal(t, keys, strings.Fields(p.sh.run(t, p.as(dir, "app", name)+"get /app/ --prefix --keys-only")))
		_, err := p.sh.try(t, p.as(dir, "app", name)+"get /other")
		require.ErrorContains(t, err, "permission denied")
	}
}

// snapshotVolumes simulates volume snapshots taken at different times. It pauses each member in
// turn and archives its data directory, with writes in between. The snapshot of m1 is the newest.
func (p *prepared) snapshotVolumes(t *testing.T) {
	for _, name := range []string{"m3", "m2", "m1"} {
		// After two rounds of writes, each member has persisted the log positions of the other
		// members.
		for range 2 {
			for _, through := range preparedMembers {
				p.sh.retry(t, p.as("prod", "app", through)+"put /app/late v")
			}
		}
		member := p.running[name]
		require.NoError(t, member.Signal(syscall.SIGSTOP))
		p.sh.retry(t, fmt.Sprintf(`[ -z "$(grep -L '^State:.*stopped' /proc/%d/task/*/status)" ]`, member.Pid()))
		_, err := p.sh.try(t, fmt.Sprintf("tar -C prod/members/%s --exclude ballast -cSf %[1]s.tar data", name))
		require.NoError(t, member.Signal(syscall.SIGCONT))
		require.NoError(t, err)
	}
}

func (p *prepared) restoreVolumes(t *testing.T) {
	p.killAll()
	p.sh.run(t, "for m in m1 m2 m3; do rm -r prod/members/$m/data; tar -C prod/members/$m -xf $m.tar; done")
}

// continueFromOneMember forces a new cluster from the newest volume snapshot.
func (p *prepared) continueFromOneMember(t *testing.T) {
	p.restoreVolumes(t)
	newest := p.start("", "m1")
	for _, name := range []string{"m2", "m3"} {
		p.start("", name).await(t, "this data directory is not the newest one of its member", 1)
	}
	select {
	case <-newest.Exited():
		t.Fatal("the member with the newest data has exited")
	default:
	}
	p.killAll()

	p.sh.run(t, "rm -r prod/members/m[23]/data")
	p.serve(t, "force-new-cluster: true", "m1")
	p.serve(t, "", "m2", "m3")
	p.check(t, "prod", "/app/early", "/app/late")
}

// recoverFromAllVolumes runs the procedure "Restore from volume snapshots" in docs/recovery.md.
func (p *prepared) recoverFromAllVolumes(t *testing.T) {
	p.restoreVolumes(t)
	for _, name := range preparedMembers {
		p.sh.run(t, "touch prod/members/"+name+"/data/recovery.signal")
		p.start("", name)
	}
	p.sh.retry(t, p.as("prod", "root", "m2")+"recover --yes")
	p.check(t, "prod", "/app/early", "/app/late")
}

// replaceCAs runs the procedure "Rotate the CAs" in docs/security.md, and checks that a client can
// write after each step.
func (p *prepared) replaceCAs(t *testing.T) {
	p.init(t, "new")
	p.sh.run(t, "kvctl cert add-user new app")
	for _, step := range []string{
		"cat $new/ca.crt >>$old/ca.crt; cat $new/peer-ca.crt >>$old/peer-ca.crt; cp $old/ca.crt prod/users/app/",
		"cp $new/server.* $new/peer.* $old; cp new/users/app/client.* prod/users/app/",
		"cp $new/ca.crt $new/peer-ca.crt $old",
	} {
		for _, name := range preparedMembers {
			p.sh.run(t, fmt.Sprintf("old=prod/members/%s new=new/members/%[1]s; %s", name, step))
			p.sh.run(t, p.as("prod", "app", name)+"put /app/early v")
		}
	}
	p.sh.run(t, "kvctl context use new")
	for _, name := range preparedMembers {
		p.running[name].stop()
		p.serve(t, "", name)
		_, err := p.sh.try(t, p.as("prod", "root", name)+"--cacert new/ca/client-ca.crt get /app/early")
		require.ErrorContains(t, err, "requires a valid client certificate")
	}

	// Replace a member with the configuration files from the new certificate directory. As the
	// guide says, these files need the cluster's token.
	p.running["m3"].stop()
	p.sh.retry(t, "kvctl member remove m3")
	p.sh.run(t, `sed -i "s/^initial-cluster-token:.*/$(grep ^initial-cluster-token: prod/members/m3/kvd.yaml)/" new/members/m3/kvd.yaml`)
	p.sh.run(t, "rm -r prod/members/m3/data; cp new/members/m3/* prod/members/m3/")
	p.serve(t, "", "m3")
	p.check(t, "new", "/app/early", "/app/late")
}
