package placement

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestMemberReportsTimeOfLastWriteOnlyAfterRestartOrLongOutage(t *testing.T) {
	at := func(second int64) time.Time { return time.Unix(second, 0) }
	o := outage{began: at(10)}
	o.observe(false, 6, at(11))
	o.observe(true, 7, at(12))
	require.EqualValues(t, 10_000, o.lastWrite(7, at(12)), "the last write before the restart")
	require.Zero(t, o.lastWrite(8, at(99)), "the member may have stored writes in term 7")
	o.observe(false, 7, at(100))
	require.Zero(t, o.lastWrite(8, at(102)), "an ordinary failover")
	o.observe(false, 8, at(150))
	o.observe(true, 9, at(200))
	require.EqualValues(t, 100_000, o.lastWrite(9, at(200)))
	o.observe(true, 10, at(300))
	require.Zero(t, o.lastWrite(10, at(300)), "a handover")
}
