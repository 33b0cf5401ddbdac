package kubernetes

import (
	"context"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/fields"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/runtime/serializer"
	"k8s.io/apimachinery/pkg/runtime/serializer/protobuf"
	"k8s.io/apimachinery/pkg/watch"
	"k8s.io/apiserver/pkg/storage"
	"k8s.io/apiserver/pkg/storage/cacher"
	"k8s.io/apiserver/pkg/storage/storagebackend"
	"k8s.io/apiserver/pkg/storage/storagebackend/factory"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

// resource is the path of config maps below an API server's prefix.
const resource = "/configmaps"

func keyOf(object runtime.Object) (string, error) {
	of := object.(*corev1.ConfigMap)
	return resource + "/" + of.Namespace + "/" + of.Name, nil
}

func attributes(object runtime.Object) (labels.Set, fields.Set, error) {
	of := object.(*corev1.ConfigMap)
	return of.Labels, fields.Set{"metadata.name": of.Name, "metadata.namespace": of.Namespace}, nil
}

// codec writes objects as API servers store them.
func codec(t *testing.T) runtime.Codec {
	t.Helper()
	scheme := runtime.NewScheme()
	require.NoError(t, corev1.AddToScheme(scheme))
	metav1.AddToGroupVersion(scheme, metav1.SchemeGroupVersion)
	form := protobuf.NewSerializer(scheme, scheme)
	versions := schema.GroupVersions{corev1.SchemeGroupVersion}
	return serializer.NewCodecFactory(scheme).CodecForVersions(form, form, versions, versions)
}

// counted wraps the storage below the cache and counts its lists and watches, which shows whether
// the cache has restarted.
type counted struct {
	storage.Interface
	lists, watches atomic.Int64
}

func (c *counted) GetList(ctx context.Context, key string, opts storage.ListOptions, list runtime.Object) error {
	c.lists.Add(1)
	return c.Interface.GetList(ctx, key, opts, list)
}

func (c *counted) Watch(ctx context.Context, key string, opts storage.ListOptions) (watch.Interface, error) {
	c.watches.Add(1)
	return c.Interface.Watch(ctx, key, opts)
}

// apiServer returns the two layers that an API server has for each resource: the etcd storage, and
// the cache that serves lists and watches.
func apiServer(t *testing.T, endpoint string) (cached storage.Interface, below *counted) {
	t.Helper()
	config := storagebackend.NewDefaultConfig("/registry", codec(t))
	config.Transport.ServerList = []string{endpoint}
	group := schema.GroupResource{Resource: "configmaps"}
	one := func() runtime.Object { return &corev1.ConfigMap{} }
	list := func() runtime.Object { return &corev1.ConfigMapList{} }
	raw, destroy, err := factory.Create(*config.ForResource(group), one, list, resource)
	require.NoError(t, err)
	t.Cleanup(destroy)
	below = &counted{Interface: raw}
	cache, err := cacher.NewCacherFromConfig(cacher.Config{
		Storage: below, Versioner: storage.APIObjectVersioner{}, GroupResource: group, EventsHistoryWindow: config.EventsHistoryWindow,
		ResourcePrefix: resource, KeyFunc: keyOf, GetAttrsFunc: attributes, NewFunc: one, NewListFunc: list, Codec: config.Codec,
	})
	require.NoError(t, err)
	t.Cleanup(cache.Stop)
	front := cacher.NewCacheDelegator(cache, raw)
	t.Cleanup(front.Stop)
	return front, below
}
