package history

import (
	"fmt"
	"iter"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/feature/history/undotest"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

const shopKey = "/registry/namespaces/shop"

func encrypted(version int) string { return fmt.Sprint("k8s:enc:aescbc:v1:key1:", version) }

func shopNamespace(more ...string) string { return stored("v1", "Namespace", "", "shop", "n", more...) }

func shopRequest(to int64) Request {
	return Request{Prefix: []byte("/registry/"), To: to, Namespace: "shop", DeletedOnly: true}
}

func warningTexts(plan *kvdpb.UndoPlan) (all []string) {
	for _, w := range plan.Warnings {
		all = append(all, w.Text)
	}
	return all
}

func TestUndoCancelsDeletionInProgress(t *testing.T) {
	m := undotest.New()
	const claim, pod, secret, settings = "/registry/persistentvolumeclaims/shop/a", "/registry/pods/shop/a", "/registry/a/shop/a", "/registry/b/shop/a"
	m.Put(shopKey, shopNamespace(), 0)
	m.Put(claim, stored("v1", kindClaim, "shop", "a", "c"), 0)
	m.Put(pod, stored("v1", kindPod, "shop", "a", "p"), 0)
	m.Put(settings, stored("v1", "ConfigMap", "shop", "a", "m"), 0)
	to := m.Put(secret, stored("v1", "Secret", "shop", "a", "s"), 0)
	m.Put(settings, stored("v1", "ConfigMap", "shop", "a", "m", "owner"), 0)
	m.Put(shopKey, shopNamespace("deleting"), 0)
	m.Put(claim, stored("v1", kindClaim, "shop", "a", "c", "deleting"), 0)
	m.Put(pod, stored("v1", kindPod, "shop", "a", "p", "deleting"), 0)
	until := m.Delete(secret)

	late, err := Look(t.Context(), m, shopRequest(until-1))
	require.NoError(t, err)
	require.Equal(t, []string{warnTerminating}, warningTexts(late))

	plan, done := planAndWrite(t, m, shopRequest(to))
	require.EqualValues(t, 3, plan.Terminating)
	require.Equal(t, []string{warnCanceled}, warningTexts(plan))
	want, now := m.At(to, ""), m.States[m.Newest()]
	want[settings] = m.At(until, "")[settings]
	require.Equal(t, want, m.At(m.Newest(), ""))
	require.Equal(t, done.First, now[shopKey].ModRevision, "a terminating namespace comes first")
	require.Less(t, now[claim].CreateRevision, to, "deleting a claim would release its volume")
	require.Greater(t, now[pod].CreateRevision, until, "a kubelet starts only a new pod")
}

func TestUndoOverwritesOnlyATerminatingNamespaceThatChangedAfterThePlan(t *testing.T) {
	active, edited := shopNamespace(), shopNamespace()+statusUpdate
	for since, want := range map[string]string{shopNamespace("deleting") + statusUpdate: active, edited: edited} {
		synctest.Test(t, func(t *testing.T) {
			m := undotest.New()
			req := shopRequest(m.Put(shopKey, active, 0))
			req.Until = m.Put(shopKey, shopNamespace("deleting"), 0)
			m.Put(shopKey, since, 0)

			plan, done := planAndWrite(t, m, req)
			require.Equal(t, want, string(m.States[m.Newest()][shopKey].Value))
			require.Equal(t, keysOf(plan.Total), done.Written)
		})
	}
}

func TestUndoOfEncryptedNamespace(t *testing.T) {
	for _, gone := range []bool{true, false} {
		m := undotest.New()
		order := []string{"/registry/z.example.com/shops/shop/a", "/registry/statefulsets/shop/a", "/registry/replicasets/shop/a", "/registry/pods/shop/a"}
		skipped := []string{"/registry/events/shop/a", "/registry/example.com/shop/a", "/registry/persistentvolumes/v"}
		const claim = "/registry/persistentvolumeclaims/shop/a"
		for _, key := range append(append([]string{shopKey, claim}, order...), skipped...) {
			m.Put(key, encrypted(1), 0)
		}
		to := m.Newest()
		m.Put(shopKey, encrypted(2), 0)
		m.Put(claim, encrypted(2), 0)
		m.Delete(append(order, skipped...)...)
		warnings := []string{warnCanceled, warnEncrypted, warnEncryptedVolume}
		if gone {
			m.Delete(shopKey, claim)
			order, warnings = append(order, shopKey), warnings[2:]
		} else {
			order = append([]string{shopKey}, order...)
		}

		plan, _ := planAndWrite(t, m, shopRequest(to))
		require.Equal(t, warnings, warningTexts(plan))
		now := m.States[m.Newest()]
		require.Len(t, now, len(order)+1)
		require.Equal(t, encrypted(1), string(now[shopKey].Value))
		for i, key := range order[1:] {
			require.Less(t, now[order[i]].ModRevision, now[key].ModRevision, key)
		}
	}
}

// storedVolume encodes a PersistentVolume whose claim has the same name.
func storedVolume(namespace, name, policy, phase string) string {
	spec := field(field(nil, 4, string(field(field(nil, 2, namespace), 3, name))), 5, policy)
	raw := field(field(field(nil, 1, string(field(field(nil, 1, name), 5, name))), 2, string(spec)), 3, string(field(nil, 1, phase)))
	return "k8s\x00" + string(field(field(nil, 1, string(field(field(nil, 1, "v1"), 2, kindVolume))), 2, string(raw)))
}

func TestUndoPlanNamesLostVolumes(t *testing.T) {
	m := undotest.New()
	const volumes, claim = "/registry/persistentvolumes/", "/registry/persistentvolumeclaims/shop/deleted"
	m.Put(shopKey, shopNamespace(), 0)
	m.Put(claim, stored("v1", kindClaim, "shop", "deleted", "c"), 0)
	for _, name := range []string{"deleted", "released", "rescued", "used"} {
		m.Put(volumes+name, storedVolume("shop", name, "Delete", "Bound"), 0)
	}
	m.Put(volumes+"retained", storedVolume("shop", "retained", "Retain", "Bound"), 0)
	to := m.Put(volumes+"other", storedVolume("blog", "other", "Delete", "Bound"), 0)
	m.Put(volumes+"released", storedVolume("shop", "released", "Delete", "Released"), 0)
	m.Put(volumes+"rescued", storedVolume("shop", "rescued", "Retain", "Released"), 0)
	m.Delete(claim, volumes+"deleted", volumes+"retained", volumes+"other")

	plan, err := Look(t.Context(), m, shopRequest(to))
	require.NoError(t, err)
	require.Equal(t, []string{fmt.Sprintf(warnVolume, "shop", "deleted", "Delete"), fmt.Sprintf(warnVolume, "shop", "released", "Delete")}, warningTexts(plan))
	plan, err = Look(t.Context(), m, Request{Key: []byte(claim), To: to})
	require.NoError(t, err)
	require.Equal(t, []string{warnClaims}, warningTexts(plan))
}

func TestFindNamespaceDeletion(t *testing.T) {
	// Each letter is one revision, starting at 2. N writes the namespace, and L adds a large label.
	// T marks it for deletion, C adds the controller's conditions, and x deletes it.
	plain := map[rune]string{'N': shopNamespace(), 'L': shopNamespace(), 'T': shopNamespace("deleting"), 'C': shopNamespace("deleting")}
	sizes := map[rune]int{'N': 517, 'L': 1500, 'T': 533, 'C': 2000}
	for _, test := range []struct {
		steps      string
		began      int64
		over       bool
		err        error
		encryptErr error
	}{
		{steps: "NNTCCx", began: 4},
		{steps: "NTC", began: 3},
		{steps: "NT", began: 3, encryptErr: ErrNoDeletion},
		{steps: "NTCxNTCx", began: 7},
		{steps: "NTCxL", began: 3, over: true},
		{steps: "NTCxNTC", began: 7},
		{steps: "NTCN", began: 3, over: true},
		{steps: "NTCNTCx", began: 6},
		{steps: "NTCNx", began: 6},
		{steps: "NTCxNx", began: 7},
		{steps: "NNx", began: 4},
		{steps: "NLN", err: ErrNoDeletion},
		{steps: "", err: ErrNoDeletion},
		{steps: "TC", err: ErrDeletionTooOld, encryptErr: ErrNoDeletion},
	} {
		for _, encrypt := range []bool{false, true} {
			m := undotest.New()
			for _, step := range test.steps {
				switch {
				case step == 'x':
					m.Delete(shopKey)
				case encrypt:
					m.Put(shopKey, encrypted(1)+strings.Repeat(".", sizes[step]), 0)
				default:
					m.Put(shopKey, plain[step], 0)
				}
			}
			versions := func(key []byte) iter.Seq2[Version, error] {
				return func(yield func(Version, error) bool) {
					v, err := m.LastVersion(t.Context(), key, 0)
					for v != nil && yield(VersionOf(key, v), err) {
						v, err = m.LastVersion(t.Context(), key, v.Moment.Revision-1)
					}
				}
			}
			for _, prefix := range []string{"", "/registry", "/registry/", "/registry/secrets/"} {
				found, err := FindNamespaceDeletion(versions, []byte(prefix), "shop")
				want, name := test.err, fmt.Sprintf("%s, encrypted: %t", test.steps, encrypt)
				if encrypt && test.encryptErr != nil {
					want = test.encryptErr
				}
				require.ErrorIs(t, err, want, name)
				if want == nil {
					require.Equal(t, []any{test.began, test.over}, []any{found.Began, found.Over}, name)
				}
			}
		}
	}
}
