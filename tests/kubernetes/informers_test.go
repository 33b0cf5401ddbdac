package kubernetes

import (
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/fields"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/watch"
	"k8s.io/apiserver/pkg/storage"
	"k8s.io/client-go/tools/cache"
)

// change is one write, as acknowledged to its writer or as delivered to a watcher.
type change struct {
	Version int64
	Kind    watch.EventType
	Name    string
	Value   string
}

func changeOf(kind watch.EventType, object any) change {
	object = plain(object)
	of, ok := object.(*corev1.ConfigMap)
	if !ok {
		return change{Kind: kind, Name: fmt.Sprintf("%T", object)}
	}
	version, _ := strconv.ParseInt(of.ResourceVersion, 10, 64)
	return change{Version: version, Kind: kind, Name: of.Name, Value: of.Data["value"]}
}

// plain returns an object as clients receive it. The cache shares one object among several watches,
// each of which serializes it for its client.
func plain(object any) any {
	if shared, ok := object.(runtime.CacheableObject); ok {
		return shared.GetObject()
	}
	return object
}

// record is a list of changes that is safe for concurrent use.
type record struct {
	mu   sync.Mutex
	all  []change
	news chan struct{}
}

func newRecord() *record { return &record{news: make(chan struct{}, 1)} }

func (r *record) add(c change) {
	r.mu.Lock()
	r.all = append(r.all, c)
	r.mu.Unlock()
	select {
	case r.news <- struct{}{}:
	default:
	}
}

func (r *record) now() []change {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Clone(r.all)
}

// await waits until n changes have been recorded.
func (r *record) await(ctx context.Context, t *testing.T, what string, n int) []change {
	t.Helper()
	for {
		if all := r.now(); len(all) >= n {
			return all
		}
		select {
		case <-r.news:
		case <-ctx.Done():
			t.Fatalf("%s: %d changes instead of %d", what, len(r.now()), n)
		}
	}
}

// write creates, updates and deletes config maps that no other writer uses, until ctx ends. It
// records each acknowledged change in wrote, and passes each error to failed.
func write(ctx context.Context, to storage.Interface, writer int, wrote *record, failed func(error)) {
	random := rand.New(rand.NewPCG(uint64(writer), 1))
	there := map[string]bool{}
	var failures [20]int
	pace := time.NewTicker(10 * time.Millisecond)
	defer pace.Stop()
	for n := 0; ; n++ {
		select {
		case <-pace.C:
		case <-ctx.Done():
			return
		}
		slot := random.IntN(len(failures))
		object := &corev1.ConfigMap{
			ObjectMeta: metav1.ObjectMeta{Namespace: "default", Name: fmt.Sprintf("writer-%d-%02d-%d", writer, slot, failures[slot])},
			Data:       map[string]string{"value": strconv.Itoa(n)},
		}
		key, _ := keyOf(object)
		attempt, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Minute)
		out, kind := new(corev1.ConfigMap), watch.Modified
		var err error
		switch {
		case !there[object.Name]:
			// Some objects get a lease, like Kubernetes events.
			kind, there[object.Name] = watch.Added, true
			err = to.Create(attempt, key, object, out, uint64(n%2*3600))
		case random.IntN(4) == 0:
			kind, there[object.Name] = watch.Deleted, false
			valid := func(context.Context, runtime.Object) error { return nil }
			err = to.Delete(attempt, key, out, nil, valid, nil, storage.DeleteOptions{})
		default:
			update := func(old runtime.Object, _ storage.ResponseMeta) (runtime.Object, *uint64, error) {
				next := old.DeepCopyObject().(*corev1.ConfigMap)
				next.Data = object.Data
				return next, nil, nil
			}
			err = to.GuaranteedUpdate(attempt, key, out, false, nil, update, nil)
		}
		cancel()
		if err != nil {
			failed(fmt.Errorf("%s %s: %w", kind, object.Name, err))
			failures[slot]++ // the write may still take effect, so its object is not used again
			continue
		}
		wrote.add(changeOf(kind, out))
	}
}

// read repeatedly lists the current config maps until ctx ends. The cache responds once it has
// caught up with the store.
func read(ctx context.Context, t *testing.T, from storage.Interface, wrote *record) {
	for ctx.Err() == nil {
		before := newest(wrote.now())
		attempt, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Minute)
		var list corev1.ConfigMapList
		err := from.GetList(attempt, resource, storage.ListOptions{Recursive: true, Predicate: storage.Everything}, &list)
		cancel()
		if err != nil {
			t.Errorf("list: %v", err)
			return
		}
		if version, _ := strconv.ParseInt(list.ResourceVersion, 10, 64); version < before {
			t.Errorf("a list of version %d, after version %d was written", version, before)
			return
		}
		select {
		case <-time.After(50 * time.Millisecond):
		case <-ctx.Done():
		}
	}
}

func newest(all []change) (version int64) {
	for _, c := range all {
		version = max(version, c.Version)
	}
	return version
}

// lister queries the API server's cache, as its handlers do for clients, and counts the queries.
func lister(from storage.Interface, asked *atomic.Int64) *cache.ListWatch {
	options := func(o metav1.ListOptions) storage.ListOptions {
		predicate := storage.SelectionPredicate{
			Label: labels.Everything(), Field: fields.Everything(), GetAttrs: attributes,
			Limit: o.Limit, Continue: o.Continue, AllowWatchBookmarks: o.AllowWatchBookmarks,
		}
		return storage.ListOptions{
			ResourceVersion: o.ResourceVersion, ResourceVersionMatch: o.ResourceVersionMatch,
			Predicate: predicate, Recursive: true, SendInitialEvents: o.SendInitialEvents,
		}
	}
	return &cache.ListWatch{
		ListWithContextFunc: func(ctx context.Context, o metav1.ListOptions) (runtime.Object, error) {
			asked.Add(1)
			list := new(corev1.ConfigMapList)
			return list, from.GetList(ctx, resource, options(o), list)
		},
		WatchFuncWithContext: func(ctx context.Context, o metav1.ListOptions) (watch.Interface, error) {
			asked.Add(1)
			events, err := from.Watch(ctx, resource, options(o))
			if err != nil {
				return nil, err
			}
			return watch.Filter(events, func(e watch.Event) (watch.Event, bool) {
				e.Object = plain(e.Object).(runtime.Object).DeepCopyObject()
				return e, true
			}), nil
		},
	}
}

// inform runs an informer until ctx ends, and records its events.
func inform(ctx context.Context, t *testing.T, from storage.Interface) (told *record, asked *atomic.Int64, informer cache.SharedInformer) {
	t.Helper()
	told, asked = newRecord(), new(atomic.Int64)
	informer = cache.NewSharedInformer(lister(from, asked), &corev1.ConfigMap{}, 0)
	_, err := informer.AddEventHandler(cache.ResourceEventHandlerFuncs{
		AddFunc:    func(object any) { told.add(changeOf(watch.Added, object)) },
		UpdateFunc: func(_, object any) { told.add(changeOf(watch.Modified, object)) },
		DeleteFunc: func(object any) { told.add(changeOf(watch.Deleted, object)) },
	})
	require.NoError(t, err)
	var running sync.WaitGroup
	running.Go(func() { informer.RunWithContext(ctx) })
	t.Cleanup(running.Wait)
	require.True(t, cache.WaitForCacheSync(ctx.Done(), informer.HasSynced))
	return told, asked, informer
}

// TestInformersSeeEveryWriteOnceDuringMigrationFromEtcd migrates an API server's storage from etcd
// to kvd. Informers must receive each write once, in order and with its version, and must never
// list again.
func TestInformersSeeEveryWriteOnceDuringMigrationFromEtcd(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), 80*time.Second)
	defer cancel()
	m := newMove(ctx, t)
	server, below := apiServer(t, m.URL)
	wrote := newRecord()
	for i := range 100 {
		object := &corev1.ConfigMap{ObjectMeta: metav1.ObjectMeta{Namespace: "default", Name: fmt.Sprintf("early-%03d", i)}}
		key, _ := keyOf(object)
		out := new(corev1.ConfigMap)
		require.NoError(t, server.Create(ctx, key, object, out, 0))
		wrote.add(changeOf(watch.Added, out))
	}

	informing, stop := context.WithCancel(ctx)
	defer stop()
	var list corev1.ConfigMapList
	require.NoError(t, server.GetList(ctx, resource, storage.ListOptions{Recursive: true, Predicate: storage.Everything}, &list))
	require.Len(t, list.Items, 100)
	open, err := server.Watch(informing, resource, storage.ListOptions{ResourceVersion: list.ResourceVersion, Recursive: true, Predicate: storage.Everything})
	require.NoError(t, err)
	watched := newRecord()
	var watching sync.WaitGroup
	watching.Go(func() {
		for event := range open.ResultChan() {
			watched.add(changeOf(event.Type, event.Object))
		}
		if informing.Err() == nil {
			t.Error("the watch was ended")
		}
	})
	defer watching.Wait()
	defer stop()
	told, asked, informer := inform(informing, t, server)
	before := []int64{below.lists.Load(), below.watches.Load(), asked.Load()}

	var working sync.WaitGroup
	writing, finish := context.WithCancel(ctx)
	defer working.Wait()
	defer finish()
	for i := range 4 {
		working.Go(func() { write(writing, server, i, wrote, func(err error) { t.Error(err); cancel() }) })
	}
	working.Go(func() { read(writing, t, server, wrote) })
	further := func(what string) { wrote.await(ctx, t, what, len(wrote.now())+400) }
	further("writes before the move")
	m.prepare(ctx, t)
	further("writes while kvd follows")
	began := time.Now()
	last := m.carryOut(ctx, t)
	t.Logf("kvd took over behind version %d, within %v", last, time.Since(began).Round(time.Millisecond))
	further("writes behind the move")
	finish()
	working.Wait()

	want := wrote.now()
	slices.SortFunc(want, func(a, b change) int { return cmp.Compare(a.Version, b.Version) })
	require.Greater(t, want[len(want)-1].Version, last+300)
	require.Equal(t, want[100:], watched.await(ctx, t, "the watch", len(want)-100))
	got := told.await(ctx, t, "the informer", len(want))
	slices.SortFunc(got[:100], func(a, b change) int { return cmp.Compare(a.Version, b.Version) }) // a list is sorted by key
	require.Equal(t, want, got)
	require.Equal(t, before, []int64{below.lists.Load(), below.watches.Load(), asked.Load()}, "lists and watches of the cache, and requests of the informer")

	var final corev1.ConfigMapList
	require.NoError(t, server.GetList(ctx, resource, storage.ListOptions{Recursive: true, Predicate: storage.Everything}, &final))
	require.Len(t, informer.GetStore().List(), len(final.Items))
	t.Logf("%d writes, %d config maps at the end", len(want), len(final.Items))
}
