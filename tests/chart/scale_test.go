package chart

import (
	"testing"

	"github.com/stretchr/testify/require"
)

// TestScalingStatefulSetAddsAndRemovesMembersUnderWrites adds and removes members, and pauses the
// cluster, under steady writes.
func TestScalingStatefulSetAddsAndRemovesMembersUnderWrites(t *testing.T) {
	r := newRelease(t, "store")
	r.helm("install")
	r.pods(3)
	w := startWrites(t, r.connect(nil))
	r.members(w.cli, 3)
	w.check("install")

	r.scale(5)
	r.helm("upgrade") // it must not undo the scaling
	r.pods(5)
	r.members(w.cli, 5)
	w.check("3 to 5 members")

	r.scale(3)
	r.pods(3)
	r.members(w.cli, 3)
	w.check("5 to 3 members")
	require.Len(t, r.claims(), 3, "the volumes of departed members are deleted")

	r.scale(0)
	r.pods(0)
	r.scale(3)
	r.pods(3)
	r.members(w.cli, 3)
	w.checkOutage("a pause")

	r.scale(1)
	r.pods(1)
	r.members(w.cli, 1)
	w.check("3 to 1 members")
	require.Len(t, r.claims(), 3, "an initial member with an empty volume could bootstrap another cluster")
	r.scale(3)
	r.pods(3)
	r.members(w.cli, 3)
	w.check("1 to 3 members")
}

// Upgrades and scaling work both through Helm and through rendered manifests.
func TestWritesContinueDuringHelmUpgradeAndRollback(t *testing.T) {
	r := newRelease(t, "declared")
	r.helm("install")
	r.pods(3)
	w := startWrites(t, r.connect(nil))
	r.members(w.cli, 3)
	w.check("install")

	run(t, "ctr", "--address", "/run/node.sock", "--namespace", "k8s.io", "images", "tag", "--force",
		"docker.io/library/kvd:v0.0.1", "docker.io/library/kvd:next")
	r.helm("upgrade", "image.tag=next")
	r.pods(3)
	w.check("another image")
	began := r.startTimes()

	r.helm("upgrade", "image.tag=next", "replicas=5")
	r.pods(5)
	r.members(w.cli, 5)
	w.check("upgrade to 5 replicas")
	run(t, "helm", "rollback", r.name)
	r.pods(3)
	r.members(w.cli, 3)
	w.check("rollback to 3 replicas")

	r.values = append(r.values, "auth.enabled=true", "auth.secret=declared-kvd-root",
		"tls.peer.enabled=true", "tls.peer.secret=declared-kvd-peer-tls")
	r.apply("image.tag=next", "replicas=5")
	r.pods(5)
	r.members(w.cli, 5)
	w.check("5 replicas in manifests")
	r.apply("image.tag=next", "replicas=3")
	r.pods(3)
	r.members(w.cli, 3)
	w.check("3 replicas in manifests")
	require.Equal(t, began, r.startTimes(), "scaling restarts no other pod")
}

// TestDataSurvivesVolumeExpansionVolumeLossAndReinstall expands the volumes, loses one and
// reinstalls the release, without losing data.
func TestDataSurvivesVolumeExpansionVolumeLossAndReinstall(t *testing.T) {
	r := newRelease(t, "volumes")
	r.helm("install")
	r.pods(3)
	w := startWrites(t, r.connect(nil))
	r.members(w.cli, 3)
	w.check("install")

	began := r.startTimes()
	for _, claim := range r.claims() {
		run(t, "kubectl", "patch", "pvc", claim, "-p", `{"spec": {"resources": {"requests": {"storage": "2Gi"}}}}`)
	}
	run(t, "kubectl", "delete", "statefulset", r.set(), "--cascade=orphan")
	r.values = append(r.values, "storage.size=2Gi")
	r.helm("upgrade")
	r.pods(3)
	w.check("larger volumes")
	require.Equal(t, began, r.startTimes(), "no pod restarts")

	run(t, "kubectl", "delete", "pvc", "data-"+r.pod(1), "--wait=false")
	run(t, "kubectl", "delete", "pod", r.pod(1))
	r.kvctl(0, "member", "remove", r.pod(1))
	r.pods(3)
	r.members(w.cli, 3)
	w.check("a lost volume")

	w.end()
	r.uninstall()
	r.helm("install")
	r.pods(3)
	w.resume(r.connect(nil))
	w.checkOutage("installed again")
}
