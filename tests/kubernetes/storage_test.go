package kubernetes

import (
	"context"
	"io"
	"os"
	"path"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/grpclog"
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

// gRPC logs every attempt to connect to a stopped member, which would bury a test's own output.
func init() { grpclog.SetLoggerV2(grpclog.NewLoggerV2(io.Discard, io.Discard, os.Stderr)) }

// resource is the path of config maps below an API server's prefix.
const resource = "/configmaps"

func keyOf(object runtime.Object) (string, error) {
	of := object.(*corev1.ConfigMap)
	return resource + "/" + of.Namespace + "/" + of.Name, nil
}

// nameOf is the inverse of keyOf.
func nameOf(key string) (name, namespace string, err error) {
	directory, name := path.Split(key)
	return name, path.Base(directory), nil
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

// counted wraps a storage layer and counts its lists and watches, which shows whether the cache or
// informer above it has restarted. A watch that begins with all objects also counts as a list.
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
	if opts.SendInitialEvents != nil && *opts.SendInitialEvents {
		c.lists.Add(1)
	}
	return c.Interface.Watch(ctx, key, opts)
}

// apiServer returns the two layers that an API server has for each resource: the etcd storage, and
// the cache that serves lists and watches.
func apiServer(t *testing.T, endpoint string) (cached storage.Interface, below *counted) {
	t.Helper()
	return apiServerOver(t, storagebackend.TransportConfig{ServerList: []string{endpoint}})
}

// apiServerOver is like apiServer, but also takes the TLS settings.
func apiServerOver(t *testing.T, transport storagebackend.TransportConfig) (cached storage.Interface, below *counted) {
	t.Helper()
	config := storagebackend.NewDefaultConfig("/registry", codec(t))
	transport.TracerProvider = config.Transport.TracerProvider
	config.Transport = transport
	group := schema.GroupResource{Resource: "configmaps"}
	one := func() runtime.Object { return &corev1.ConfigMap{} }
	list := func() runtime.Object { return &corev1.ConfigMapList{} }
	raw, destroy, err := factory.Create(*config.ForResource(group), one, list, nameOf, resource)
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
