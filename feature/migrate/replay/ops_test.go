package replay

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/etcdserverpb"
)

// accepts reports whether etcd's limit on transaction operations allows ops.
func accepts(ops []*etcdserverpb.RequestOp, budget int) bool {
	if len(ops) > budget {
		return false
	}
	for _, op := range ops {
		if inner := op.GetRequestTxn(); inner != nil && !accepts(inner.Success, budget-len(ops)) {
			return false
		}
	}
	return true
}

func flat(ops []*etcdserverpb.RequestOp) (keys []string) {
	for _, op := range ops {
		if inner := op.GetRequestTxn(); inner != nil {
			keys = append(keys, flat(inner.Success)...)
		} else {
			keys = append(keys, string(op.GetRequestPut().Key))
		}
	}
	return keys
}

func TestNestedTxnKeepsOrderAndStaysWithinOperationLimit(t *testing.T) {
	for _, budget := range []int{16, 128} {
		for _, size := range []int{1, 15, 16, 17, 60, 127, 128, 129, 500, 4096, 5000, 30_000, 70_000} {
			if budget == 16 && size > 129 {
				continue
			}
			ops := make([]*etcdserverpb.RequestOp, size)
			want := make([]string, size)
			for i := range ops {
				want[i] = fmt.Sprint(i)
				ops[i] = putOp([]byte(want[i]), nil, 0)
			}
			for _, width := range []int{budget, budget - 1} {
				nested, err := nestOps(ops, width, budget)
				require.NoError(t, err, "%d in %d", size, budget)
				require.LessOrEqual(t, len(nested), width)
				require.True(t, accepts(nested, budget), "%d in %d", size, budget)
				require.Equal(t, want, flat(nested))
			}
		}
	}
	_, err := nestOps(make([]*etcdserverpb.RequestOp, 100), 2, 4)
	require.Error(t, err)
}
