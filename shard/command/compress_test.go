package command

import (
	"bytes"
	"math/rand/v2"
	"testing"

	"github.com/klauspost/compress/s2"
	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/mvcc"
)

func historyOf(value []byte) *Batch {
	put := mvcc.Effect{Key: []byte("k"), Value: value, Version: 1}
	return &Batch{Epoch: 1, Seq: 2, History: true, Txns: []Txn{{Revision: 5, Effects: []mvcc.Effect{put}, Subs: []int64{3}}}}
}

func TestCompressedHistorySurvivesEncoding(t *testing.T) {
	for _, writer := range [][]byte{nil, []byte("w")} {
		b := historyOf(bytes.Repeat([]byte("pod"), minCompressedBytes))
		b.Txns[0].Writer = writer
		plain := b.Encode()
		cmd := CompressHistory(plain)
		require.Less(t, len(cmd), len(plain)/2)
		require.True(t, IsBatch(cmd))
		require.Equal(t, len(plain), Size(cmd))
		var got Batch
		require.NoError(t, got.Decode(cmd))
		require.Equal(t, plain, got.Encode())
		for n := range cmd {
			require.ErrorIs(t, got.Decode(cmd[:n]), ErrMalformed, "cut at %d", n)
		}
	}
}

func TestOnlyHistoryThatShrinksIsCompressed(t *testing.T) {
	random := make([]byte, 2*minCompressedBytes)
	_, _ = rand.NewChaCha8([32]byte{}).Read(random)
	own, bulk := historyOf(make([]byte, minCompressedBytes)), historyOf(make([]byte, minCompressedBytes))
	own.History = false
	bulk.Txns[0].Effects = append(bulk.Txns[0].Effects, mvcc.Effect{Key: []byte("l"), Tombstone: true, Bulk: &mvcc.BulkDelete{End: []byte("m"), Count: 1}})
	bulk.Txns[0].Subs = []int64{0, 1}
	for name, b := range map[string]*Batch{
		"small": historyOf(make([]byte, 1000)), "large": historyOf(make([]byte, maxCompressedBytes)),
		"random": historyOf(random), "own writes": own, "bulk delete": bulk,
	} {
		cmd := b.Encode()
		require.True(t, bytes.Equal(cmd, CompressHistory(cmd)), name)
		require.Equal(t, len(cmd), Size(cmd), name)
	}
}

func TestDecompressionIsBounded(t *testing.T) {
	//lint:ignore SA1019 S2 is part of the Raft log's format
	pack := func(cmd []byte) []byte { return append([]byte{Version6}, s2.Encode(nil, cmd)...) }
	plain := historyOf([]byte("v")).Encode()
	require.NoError(t, new(Batch).Decode(pack(plain)))
	for name, cmd := range map[string][]byte{
		"too large":            pack(historyOf(make([]byte, maxCompressedBytes)).Encode()),
		"empty":                pack(nil),
		"twice":                pack(pack(plain)),
		"around a bulk delete": pack(append([]byte{Version5}, plain...)),
		"within a bulk delete": append([]byte{Version5}, pack(plain)...),
		"behind the writers":   append([]byte{Version4, 0}, pack(plain)...),
	} {
		require.ErrorIs(t, new(Batch).Decode(cmd), ErrMalformed, name)
	}
}
