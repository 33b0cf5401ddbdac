package history

import (
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/feature/history/undotest"
)

const (
	setKey, daemonKey, jobKey = "/registry/replicasets/shop/web", "/registry/daemonsets/shop/agent", "/registry/jobs/shop/import"
	// statusUpdate is a field that changes a stored object, and none of its metadata.
	statusUpdate = "\x1a\x01x"
)

// shopWorkloads stores a namespace with three objects that have one pod each, and returns these
// objects by key.
func shopWorkloads(m *undotest.Store) map[string]string {
	workloads := map[string]string{
		setKey:    stored("apps/v1", "ReplicaSet", "shop", "web", "web"),
		daemonKey: stored("apps/v1", "DaemonSet", "shop", "agent", "agent"),
		jobKey:    stored("batch/v1", "Job", "shop", "import", "import"),
	}
	m.Put(shopKey, shopNamespace(), 0)
	for key, value := range workloads {
		m.Put(key, value, 0)
		putPod(m, parseObject(nil, []byte(value)).uid)
	}
	return workloads
}

func putPod(m *undotest.Store, owner string, more ...string) {
	m.Put("/registry/pods/shop/"+owner, stored("v1", kindPod, "shop", owner, owner+"-pod", append(more, owner)...), 0)
}

// loseTwoPods ends the pods of the ReplicaSet and the Job, and updates the status of all workloads.
func loseTwoPods(m *undotest.Store, workloads map[string]string) {
	putPod(m, "web", "deleting")
	m.Delete("/registry/pods/shop/import")
	for key, value := range workloads {
		m.Put(key, value+statusUpdate, 0)
	}
}

func TestUndoRecreatesObjectsWhosePodsWereRejected(t *testing.T) {
	for name, after := range map[string]func(*undotest.Store){
		"terminating":                 func(*undotest.Store) {},
		"canceled by an earlier undo": func(m *undotest.Store) { m.Put(shopKey, shopNamespace(), 0) },
		"canceled and edited": func(m *undotest.Store) {
			m.Put(shopKey, shopNamespace(), 0)
			m.Put(shopKey, shopNamespace()+statusUpdate, 0)
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				m := undotest.New()
				workloads := shopWorkloads(m)
				to := m.Newest()
				m.Put(shopKey, shopNamespace("deleting"), 0)
				loseTwoPods(m, workloads)
				after(m)
				until := m.Newest()

				plan, _ := planAndWrite(t, m, shopRequest(to))
				require.Contains(t, warningTexts(plan), warnStalled)
				now := m.States[m.Newest()]
				for _, key := range []string{setKey, jobKey} {
					require.Equal(t, workloads[key]+statusUpdate, string(now[key].Value), "no change is reverted")
					require.Greater(t, now[key].CreateRevision, max(until, now[shopKey].ModRevision), key)
				}
				require.Equal(t, m.States[until][daemonKey], now[daemonKey], "deleting an object would stop its running pod")

				loseTwoPods(m, workloads)
				plan, err := Look(t.Context(), m, shopRequest(to))
				require.NoError(t, err)
				require.Zero(t, keysOf(plan.Total), "an object is recreated only once, even if it gets no pods")
			})
		})
	}
}

func TestUndoRecreatesNoObjectOutsideACanceledDeletion(t *testing.T) {
	for name, test := range map[string]struct{ namespace, prefix string }{
		"unchanged namespace":    {"", "/registry/"},
		"rewritten namespace":    {shopNamespace(), "/registry/"},
		"edited namespace":       {shopNamespace() + statusUpdate, "/registry/"},
		"namespace not selected": {shopNamespace("deleting"), "/registry/replicasets/"},
	} {
		m := undotest.New()
		workloads := shopWorkloads(m)
		req := shopRequest(m.Newest())
		req.Prefix = []byte(test.prefix)
		if test.namespace != "" {
			m.Put(shopKey, test.namespace, 0)
		}
		loseTwoPods(m, workloads)
		plan, err := Look(t.Context(), m, req)
		require.NoError(t, err)
		require.Zero(t, keysOf(plan.Total), name)
	}
}

func TestUndoRecreatesNoObjectThatMayHaveDependents(t *testing.T) {
	const claim = "/registry/persistentvolumeclaims/shop/data"
	for name, test := range map[string]struct {
		key, value string
		recreated  int64
		warnings   []string
	}{
		"claim":           {claim, stored("v1", kindClaim, "shop", "data", "c", "import"), 1, []string{warnStalled, warnStuck}},
		"encrypted claim": {claim, encrypted(1), 0, []string{warnStuck}},
		"encrypted pod":   {"/registry/pods/shop/any", encrypted(1), 0, nil},
		"revision":        {"/registry/controllerrevisions/shop/a", stored("apps/v1", "ControllerRevision", "shop", "a", "r", "web"), 2, []string{warnStalled}},
	} {
		m := undotest.New()
		workloads := shopWorkloads(m)
		to := m.Put(test.key, test.value, 0)
		m.Put(shopKey, shopNamespace("deleting"), 0)
		loseTwoPods(m, workloads)
		plan, err := Look(t.Context(), m, shopRequest(to))
		require.NoError(t, err)
		require.Equal(t, append([]string{warnCanceled}, test.warnings...), warningTexts(plan), name)
		require.Equal(t, 1+test.recreated, keysOf(plan.Total), name)
	}
}

func TestUndoKeepsAStalledObjectDeletedIfAClientDeletesItAfterThePlan(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := undotest.New()
		workloads := shopWorkloads(m)
		req := shopRequest(m.Newest())
		m.Put(shopKey, shopNamespace("deleting"), 0)
		loseTwoPods(m, workloads)
		req.Until = m.Newest()
		m.Delete(jobKey)

		plan, done := planAndWrite(t, m, req)
		require.NotContains(t, m.States[m.Newest()], jobKey)
		require.Equal(t, keysOf(plan.Total), done.Written)
	})
}

func TestUndoThatDoesNotCancelTheDeletionNeedsNoRepetition(t *testing.T) {
	m := undotest.New()
	workloads := shopWorkloads(m)
	to := m.Put(shopKey, shopNamespace("deleting"), 0)
	loseTwoPods(m, workloads)
	plan, err := Look(t.Context(), m, shopRequest(to))
	require.NoError(t, err)
	require.Contains(t, warningTexts(plan), warnTerminating)
	require.Zero(t, plan.Terminating)
}

func TestUndoLetsKubernetesNoticeTheNamespaceAndAMissingJob(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := undotest.New()
		workloads := shopWorkloads(m)
		// Kubernetes creates a default service account as soon as the namespace is active.
		const account = "/registry/serviceaccounts/shop/default"
		to := m.Put(account, stored("v1", "ServiceAccount", "shop", "default", "a"), 0)
		m.Put(shopKey, shopNamespace("deleting"), 0)
		m.Delete("/registry/pods/shop/import", account)
		m.Put(jobKey, workloads[jobKey]+statusUpdate, 0)

		start, writes := time.Now(), []time.Duration{}
		var mu sync.Mutex
		m.Before = func() error {
			mu.Lock()
			defer mu.Unlock()
			writes = append(writes, time.Since(start))
			return nil
		}
		planAndWrite(t, m, shopRequest(to))
		require.Equal(t, []time.Duration{0, 0, noticeTime, 2 * noticeTime}, writes)
	})
}
