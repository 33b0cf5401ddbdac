package kubernetes

import (
	"context"
	"fmt"
	"os/exec"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/watch"
	"k8s.io/apiserver/pkg/storage"

	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/testcluster"
)

// TestInformersSeeObjectsRestoredByUndoWithoutRelisting deletes the objects of a namespace and
// undoes that. Informers must see each object return, owners first, and must not list again.
func TestInformersSeeObjectsRestoredByUndoWithoutRelisting(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), 80*time.Second)
	defer cancel()
	kvctl := testcluster.Kvctl.Path(t)
	store := testcluster.Start(t, cluster.Options{})
	server, below := apiServer(t, store.Endpoints()[0])

	// The first objects in key order are owned by the last ones.
	const objects = 40
	var last int64
	var shop, blog []string
	for i := range objects {
		for _, namespace := range []string{"blog", "shop"} {
			name := fmt.Sprintf("%s-%02d", namespace, i)
			object := &corev1.ConfigMap{
				ObjectMeta: metav1.ObjectMeta{Namespace: namespace, Name: name, UID: types.UID("uid-" + name)},
				Data:       map[string]string{"value": name},
			}
			if i < objects/2 {
				owner := fmt.Sprintf("%s-%02d", namespace, objects-1-i)
				object.OwnerReferences = []metav1.OwnerReference{{APIVersion: "v1", Kind: "ConfigMap", Name: owner, UID: types.UID("uid-" + owner)}}
			}
			key, err := keyOf(object)
			require.NoError(t, err)
			out := new(corev1.ConfigMap)
			require.NoError(t, server.Create(ctx, key, object, out, 0))
			last, err = strconv.ParseInt(out.ResourceVersion, 10, 64)
			require.NoError(t, err)
			if namespace == "shop" {
				shop = append(shop, key)
			} else {
				blog = append(blog, key)
			}
		}
	}
	informing, stop := context.WithCancel(ctx)
	t.Cleanup(stop)
	told, asked, informer := inform(informing, t, server)
	before := []int64{below.lists.Load(), below.watches.Load(), asked.Load()}
	was := map[string]any{}
	for _, object := range informer.GetStore().List() {
		of := object.(*corev1.ConfigMap).DeepCopy()
		of.ResourceVersion = ""
		was[of.Name] = of
	}

	valid := func(context.Context, runtime.Object) error { return nil }
	for _, key := range append(shop, blog[:10]...) {
		require.NoError(t, server.Delete(ctx, key, new(corev1.ConfigMap), nil, valid, nil, storage.DeleteOptions{}))
	}
	told.await(ctx, t, "deletions", 2*objects+objects+10)

	out, err := exec.CommandContext(ctx, kvctl, "--endpoints", store.Endpoints()[0], "undo", "/registry/", "--prefix",
		"--to-rev", strconv.FormatInt(last, 10), "--deleted-only", "--namespace", "shop", "--yes").CombinedOutput()
	require.NoError(t, err, "%s", out)

	back := told.await(ctx, t, "what came back", 2*objects+objects+10+objects)[2*objects+objects+10:]
	require.Len(t, back, objects)
	turn := map[string]int{}
	for i, c := range back {
		require.Equal(t, watch.Added, c.Kind, c.Name)
		if i > 0 {
			require.Greater(t, c.Version, back[i-1].Version, "each has a version of its own")
		}
		turn[c.Name] = i
	}
	for i := range objects / 2 {
		require.Less(t, turn[fmt.Sprintf("shop-%02d", objects-1-i)], turn[fmt.Sprintf("shop-%02d", i)], "an owner comes before what belongs to it")
	}
	require.Len(t, informer.GetStore().List(), 2*objects-10)
	for _, object := range informer.GetStore().List() {
		of := object.(*corev1.ConfigMap).DeepCopy()
		of.ResourceVersion = ""
		require.Equal(t, was[of.Name], of)
	}
	require.Equal(t, before, []int64{below.lists.Load(), below.watches.Load(), asked.Load()}, "lists and watches of the cache, and requests of the informer")
}
