package mvcc

import (
	"bytes"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/sstable/block"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/internal/timeutil"
)

// Values are compressed unless they arrive at a high rate and do not shrink to half their size.
func TestPoorlyCompressibleValuesAreNotCompressedAtHighWriteRate(t *testing.T) {
	var r writeRate
	var p valueCompression
	now := time.Unix(1000, 0)
	poor := func(i int) []byte { return []byte(largeValue(uint64(i))) }
	good := func(int) []byte { return bytes.Repeat([]byte("status: ready\n"), 715) }
	// give writes values of 10 KB at a multiple of compressAllRate.
	give := func(value func(int) []byte, times float64, during time.Duration) {
		values := [...][]byte{value(0), value(1), value(2), value(3), value(4)}
		gap := time.Duration(10_000 / (times * compressAllRate) * float64(time.Second))
		for i := range int(during / gap) {
			now = now.Add(gap)
			p.put(values[i%len(values)])
			p.commit(&r, now)
		}
	}
	give(poor, 0.9, time.Minute)
	require.Same(t, valuesOnly, p.profile())
	give(poor, 4, 2*time.Second)
	require.Same(t, block.NoCompression, p.profile())
	give(good, 4, time.Second)
	require.Same(t, valuesOnly, p.profile())
	give(poor, 4, time.Minute)
	require.Same(t, block.NoCompression, p.profile())
	p.commit(&r, now.Add(burstAllowance))
	require.Same(t, valuesOnly, p.profile())
}

// A value that fills a block is compressed alone, so writing it repeatedly does not make it
// compressible.
func TestRepeatedIncompressibleValueIsNotCompressed(t *testing.T) {
	var r writeRate
	var p valueCompression
	value := []byte(noise(testRand(1), 1<<20))
	for range 30 {
		p.put(value)
		p.commit(&r, time.Unix(1000, 0))
	}
	require.Same(t, block.NoCompression, p.profile())
}

// Values that were flushed without compression can be read back.
func TestUncompressedValuesAreReadable(t *testing.T) {
	e := newTestEngineOn(t, vfs.NewMem())
	s := openStore(t, e, "db")
	want := map[string]string{}
	for _, k := range []string{"a", "b", "c", "d", "e", "f", "g", "h", "i"} {
		e.writeRate.done.Store(timeutil.MonoAfter(time.Hour))
		want[k] = putLarge(t, s, k, 1)
	}
	require.Same(t, block.NoCompression, s.valueCompression.profile())
	require.NoError(t, s.Flush())
	for k, v := range want {
		require.Equal(t, v, getValue(t, s, k, 0))
	}
}
