package history

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/encoding/protowire"

	"github.com/kvd-io/kvd/feature/history/undotest"
)

// field appends a length-delimited protobuf field.
func field(to []byte, number protowire.Number, value string) []byte {
	return protowire.AppendString(protowire.AppendTag(to, number, protowire.BytesType), value)
}

// stored encodes a Kubernetes object in the protobuf format in which API servers store built-in
// kinds.
func stored(apiVersion, kind, namespace, name, uid string, more ...string) string {
	meta := field(field(field(nil, 1, name), 3, namespace), 5, uid)
	meta = protowire.AppendVarint(protowire.AppendTag(meta, 7, protowire.VarintType), 3)
	for _, one := range more {
		if one == "deleting" {
			meta = field(meta, 9, "")
			continue
		}
		meta = field(meta, 13, string(field(field(nil, 1, "Kind"), 4, one)))
	}
	unknown := field(nil, 1, string(field(field(nil, 1, apiVersion), 2, kind)))
	return "k8s\x00" + string(field(unknown, 2, string(field(field(nil, 1, string(meta)), 2, "spec"))))
}

func TestParseKubernetesObjects(t *testing.T) {
	pod := object{kind: "Pod", namespace: "shop", name: "web-1", uid: "u1", owners: []string{"u2", "u3"}, deleting: true}
	custom := object{group: "example.com", kind: "Pod", namespace: "shop", name: "web-1", uid: "u1", owners: []string{"u2", "u3"}, deleting: true}
	text, err := json.Marshal(map[string]any{"apiVersion": "example.com/v1", "kind": "Pod", "metadata": map[string]any{
		"name": "web-1", "namespace": "shop", "uid": "u1", "deletionTimestamp": "2026-01-01T00:00:00Z",
		"ownerReferences": []any{map[string]string{"uid": "u2"}, map[string]string{"uid": "u3"}}}})
	require.NoError(t, err)
	value := stored("v1", "Pod", "shop", "web-1", "u1", "u2", "u3", "deleting")
	for _, test := range []struct {
		key, value string
		is         *object
	}{
		{"", value, &pod},
		{"", string(text), &custom},
		{"/registry/secrets/shop/key", "k8s:enc:aescbc:v1:key1:\x00\xff", &object{namespace: "shop", name: "key", encrypted: true}},
		{"/registry/nodes/n1", "k8s:enc:aescbc:v1:key1:\x00\xff", &object{name: "n1", encrypted: true}},
		{"/registry/services/specs/shop/web", encrypted(1), &object{namespace: "shop", name: "web", encrypted: true}},
		{"/registry/example.com/pods/shop", encrypted(1), &object{group: "example.com", name: "shop", encrypted: true}},
		{"/registry/secrets/namespaces/shop", encrypted(1), &object{namespace: "namespaces", name: "shop", encrypted: true}},
		{"/clusters/a/registry/namespaces/shop", encrypted(1), &object{kind: "Namespace", name: "shop", encrypted: true}},
		{"/kubernetes.io/pods/shop/web", encrypted(1), &object{kind: "Pod", namespace: "shop", name: "web", encrypted: true}},
		{"", "k8s", nil},
		{"", "", nil},
		{"", `{"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "a file that somebody keeps"}}`, nil},
		{"", `{"apiVersion": `, nil},
		{"", `{"kind": "none"}`, nil},
	} {
		require.Equal(t, test.is, parseObject([]byte(test.key), []byte(test.value)))
	}
	for n := range len(value) {
		parseObject(nil, []byte(value[:n])) // truncated values must not panic
	}
	require.Equal(t, leftManagedPod, pod.managed())
	require.Equal(t, leftEphemeral, (&object{kind: "Event"}).managed())
	require.Equal(t, leftEphemeral, (&object{kind: "Lease", group: "coordination.k8s.io"}).managed())
	for _, o := range []*object{nil, &custom, {kind: "Pod"}, {kind: "Lease", group: "example.com"}} {
		require.Empty(t, o.managed())
	}
}

// TestUndoRestoresOnlyRequestedNamespace deletes two namespaces and restores only one of them.
func TestUndoRestoresOnlyRequestedNamespace(t *testing.T) {
	for name, recreated := range map[string]bool{"deleted": false, "recreated": true} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { testNamespace(t, recreated) })
		})
	}
}

func testNamespace(t *testing.T, recreated bool) {
	m := undotest.New()
	var keys []string
	add := func(key, value string) { keys = append(keys, key); m.Put(key, value, 0) }
	for _, ns := range []string{"blog", "shop"} {
		add("/registry/namespaces/"+ns, stored("v1", "Namespace", "", ns, ns))
		add("/registry/events/"+ns+"/e", stored("v1", "Event", ns, "e", ns+"-event"))
		for i := range 3 {
			name := fmt.Sprint(ns, i)
			// Some dependent objects sort before their owners, so key order is not a valid write
			// order.
			add("/registry/a-claims/"+ns+"/"+name, stored("v1", "Claim", ns, name, name+"-pod", name+"-SET"))
			add("/registry/replicasets/"+ns+"/"+name, stored("apps/v1", "ReplicaSet", ns, name, name+"-set", name+"-deployment"))
			add("/registry/deployments/"+ns+"/"+name, stored("apps/v1", "Deployment", ns, name, name+"-deployment"))
		}
	}
	to := m.Newest()
	m.Delete(keys...)
	if recreated {
		m.Put("/registry/namespaces/shop", stored("v1", "Namespace", "", "shop", "another"), 0)
	}

	plan, done := planAndWrite(t, m, Request{Prefix: []byte("/registry/"), To: to, Namespace: "shop"})
	require.Empty(t, plan.Warnings)
	require.EqualValues(t, 10, plan.Total.Back+plan.Total.Changed)
	require.EqualValues(t, 10, done.Written)
	require.Len(t, plan.Left, 1)
	require.Equal(t, leftEphemeral, plan.Left[0].Text)
	is, was := m.At(m.Newest(), ""), m.At(to, "")
	require.Len(t, is, 10)
	for key, value := range is {
		require.Equal(t, was[key], value)
	}

	// Each object gets its own revision, owners come first, and no object changes its UID.
	turn := map[string]int64{}
	for revision := done.First; revision <= done.Last; revision++ {
		require.Equal(t, 1, m.Writes[revision])
		for key, kv := range m.States[revision] {
			if kv.ModRevision == revision {
				turn[key] = revision
			}
			if old := m.States[revision-1][key]; old != nil {
				require.Equal(t, parseObject(nil, old.Value).uid, parseObject(nil, kv.Value).uid)
			}
		}
	}
	if !recreated {
		require.Equal(t, done.Last, turn["/registry/namespaces/shop"], "a namespace comes last")
	}
	for i := range 3 {
		name := fmt.Sprint("shop/shop", i)
		require.Less(t, turn["/registry/deployments/"+name], turn["/registry/replicasets/"+name])
		require.Less(t, turn["/registry/replicasets/"+name], turn["/registry/a-claims/"+name])
	}
}

func TestUndoPlanWarnsOfObjectsThatKubernetesWouldDelete(t *testing.T) {
	m := undotest.New()
	m.Put("/registry/deployments/shop/web", stored("apps/v1", "Deployment", "shop", "web", "d", "deleting"), 0)
	m.Put("/registry/claims/shop/lost", stored("v1", "Claim", "shop", "lost", "p2", "nobody"), 0)
	to := m.Put("/registry/claims/shop/web", stored("v1", "Claim", "shop", "web", "p", "d"), 0)
	m.Delete("/registry/deployments/shop/web", "/registry/claims/shop/lost", "/registry/claims/shop/web")
	plan, err := Look(t.Context(), m, Request{To: to, Namespace: "shop"})
	require.NoError(t, err)
	var warnings []string
	for _, w := range plan.Warnings {
		warnings = append(warnings, strings.Join(append([]string{w.Text}, texts(w.Examples)...), " "))
	}
	require.Equal(t, []string{warnNamespace, warnDeleting + " /registry/deployments/shop/web", warnOrphan + " /registry/claims/shop/lost"}, warnings)
}

func texts(keys [][]byte) (all []string) {
	for _, key := range keys {
		all = append(all, string(key))
	}
	return all
}

func TestUndoRestoresKubernetesObjectsInOwnerReferenceCycle(t *testing.T) {
	m := undotest.New()
	m.Put("a", stored("v1", "A", "", "a", "a", "b"), 0)
	to := m.Put("b", stored("v1", "B", "", "b", "b", "a"), 0)
	m.Delete("a", "b")
	_, done := planAndWrite(t, m, Request{To: to})
	require.EqualValues(t, 2, done.Written)
}

func TestUndoPlanSummarizesChangesByDirectory(t *testing.T) {
	lines := func(names ...string) []string {
		m := undotest.New()
		var puts []*pb.RequestOp
		for _, name := range names {
			puts = append(puts, &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: []byte(name)}}})
		}
		m.Change(puts...)
		plan, err := Look(t.Context(), m, Request{To: 1})
		require.NoError(t, err)
		require.EqualValues(t, len(names), plan.Total.Deleted)
		var all []string
		for _, d := range plan.Directories {
			all = append(all, fmt.Sprint(string(d.Directory), " ", d.Deleted, " ", d.Further))
		}
		return all
	}
	each := func(n int, format string) (names []string) {
		for i := range n {
			names = append(names, fmt.Sprintf(format, i))
		}
		return names
	}
	require.Equal(t, []string{" 1 0", "/ 1 0", "/a/ 2 0", "/a/b/ 1 0"}, lines("x", "/a", "/a/b", "/a/b/c", "/a/d"))
	require.Empty(t, lines())

	// Directories are merged into their parents, unless that leaves too few lines.
	var deep []string
	for i := range 10 {
		deep = append(deep, each(7, fmt.Sprintf("/kind%d/ns%%d/name", i))...)
	}
	got := lines(deep...)
	require.Len(t, got, 10)
	require.Equal(t, "/kind0/ 7 0", got[0])

	got = lines(append(each(100, "/users/%03d/name"), "/users/050/address")...)
	require.Len(t, got, directoryLines)
	require.Contains(t, got, "/users/050/ 2 0")
	require.Equal(t, " 71 71", got[directoryLines-1])

	require.Equal(t, []string{"/ 6000 0"}, lines(each(6000, "/%04d/name")...))
}
