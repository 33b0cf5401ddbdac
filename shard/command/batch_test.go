package command

import (
	"bytes"
	"math"
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/protobuf/proto"
	"pgregory.net/rapid"

	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

func sample() *Batch {
	return &Batch{Epoch: 7, Seq: 3, Txns: []Txn{
		{Revision: 100, Effects: []mvcc.Effect{
			{Key: []byte("\x01a"), Value: []byte("v"), Version: 1},
			{Key: []byte("\x01b"), Value: []byte{}, Create: 12, Version: 5, Lease: math.MinInt64},
		}},
		{Revision: 101, Effects: []mvcc.Effect{
			{Key: []byte("\x01c"), Tombstone: true},
			{Key: []byte("\x01d"), Tombstone: true, Detach: 7, Ended: &mvcc.Put{Sub: 3, Value: []byte("w"), Create: 9, Version: 2, Lease: -7}},
		}},
		{Revision: math.MaxInt64},
	}}
}

func TestBatchSurvivesEncoding(t *testing.T) {
	b := sample()
	cmd := b.Encode()
	require.True(t, IsBatch(cmd))
	var got Batch
	require.NoError(t, got.Decode(cmd))
	require.Equal(t, b.Epoch, got.Epoch)
	require.Equal(t, b.Seq, got.Seq)
	require.Len(t, got.Txns, 3)
	require.Equal(t, b.Txns[0], got.Txns[0])
	require.Equal(t, b.Txns[1].Effects, got.Txns[1].Effects)
	require.Equal(t, int64(math.MaxInt64), got.Txns[2].Revision)
	require.Empty(t, got.Txns[2].Effects)
}

func TestBatchWithCrossShardCommitSurvivesEncoding(t *testing.T) {
	b := sample()
	b.Txns[1].Record, b.Txns[1].Subs = []byte("record"), []int64{7, 9}
	b.Txns[2].Record = []byte("no effects")
	cmd := b.Encode()
	require.True(t, IsBatch(cmd))
	var got Batch
	require.NoError(t, got.Decode(cmd))
	require.Len(t, got.Txns, 3)
	require.Nil(t, got.Txns[0].Record)
	require.Equal(t, b.Txns[0].Effects, got.Txns[0].Effects)
	require.Equal(t, int64(1), got.Txns[0].Sub(1))
	require.Equal(t, b.Txns[1], got.Txns[1])
	require.Equal(t, int64(7), got.Txns[1].Sub(0))
	require.Equal(t, []byte("no effects"), got.Txns[2].Record)
	for n := range cmd {
		require.ErrorIs(t, got.Decode(cmd[:n]), ErrMalformed, "cut at %d", n)
	}
}

func TestBatchCopiedFromSourceClusterSurvivesEncoding(t *testing.T) {
	b := sample()
	b.History = true
	b.Txns[0].Subs, b.Txns[1].Subs = []int64{3, 8}, []int64{0, 1}
	b.Txns[0].Effects[1].Gap, b.Txns[1].Effects[0].Gap = true, true
	cmd := b.Encode()
	require.True(t, IsBatch(cmd))
	var got Batch
	require.NoError(t, got.Decode(cmd))
	require.True(t, got.History)
	require.Equal(t, b.Txns[:2], got.Txns[:2])
	for n := range cmd {
		require.ErrorIs(t, got.Decode(cmd[:n]), ErrMalformed, "cut at %d", n)
	}
	cmd[0] = Version1
	require.ErrorIs(t, got.Decode(cmd), ErrMalformed, "gaps belong to histories")
	require.NoError(t, got.Decode(sample().Encode()))
	require.False(t, got.History)
}

func TestEncodedBatchIsDistinguishableFromProtobufCommands(t *testing.T) {
	for _, c := range []*kvdpb.ShardCommand{
		{},
		{Command: &kvdpb.ShardCommand_Init{Init: &kvdpb.ShardInit{}}},
		{Command: &kvdpb.ShardCommand_Compact{Compact: &kvdpb.ShardCompact{Revision: 1}}},
	} {
		b, err := proto.Marshal(c)
		require.NoError(t, err)
		require.False(t, IsBatch(b))
	}
	require.Error(t, proto.Unmarshal(sample().Encode(), &kvdpb.ShardCommand{}))
}

func TestDecodeRejectsMalformedBatches(t *testing.T) {
	good := sample().Encode()
	var b Batch
	for n := range good {
		require.ErrorIs(t, b.Decode(good[:n]), ErrMalformed, "cut at %d", n)
	}
	require.ErrorIs(t, b.Decode(append(bytes.Clone(good), 0)), ErrMalformed, "bytes left over")
	for name, cmd := range map[string][]byte{
		"version":            {5, 0, 0, 0},
		"revision repeated":  {1, 1, 1, 2, 5, 0, 0, 0},
		"revision overflow":  append([]byte{1, 1, 1, 2, 5, 0}, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 1, 0),
		"too many txns":      {1, 1, 1, 100, 5, 0},
		"too many effects":   {1, 1, 1, 1, 5, 100, 0, 1, 1},
		"empty key":          {1, 1, 1, 1, 5, 1, flagTombstone, 0, 0},
		"unknown flag":       {1, 1, 1, 1, 5, 1, 0x80, 1, 1},
		"tombstone of lease": {1, 1, 1, 1, 5, 1, flagTombstone | flagLease, 1, 1},
		"put that ends one":  {1, 1, 1, 1, 5, 1, flagEnded, 1, 1, 1, 0, 0, 0, 1, 0, 0},
		"long key":           {1, 1, 1, 1, 5, 1, flagTombstone, 9, 1},
	} {
		require.ErrorIs(t, b.Decode(cmd), ErrMalformed, name)
	}
}

// Decoding into a Batch that was used before gives the same result as decoding into a new Batch.
func TestDecodeIntoReusedBatchGivesSameResult(t *testing.T) {
	effect := rapid.Custom(func(t *rapid.T) mvcc.Effect {
		key := append([]byte{1}, rapid.SliceOf(rapid.Byte()).Draw(t, "key")...)
		if rapid.Bool().Draw(t, "tombstone") {
			return mvcc.Effect{Key: key, Tombstone: true}
		}
		return mvcc.Effect{
			Key: key, Value: append([]byte{}, rapid.SliceOf(rapid.Byte()).Draw(t, "value")...),
			Create:  rapid.Int64Range(0, math.MaxInt64).Draw(t, "create"),
			Version: rapid.Int64Range(1, 9).Draw(t, "version"),
			Lease:   rapid.Int64().Draw(t, "lease"),
		}
	})
	var used Batch
	rapid.Check(t, func(t *rapid.T) {
		b := &Batch{Epoch: rapid.Uint64().Draw(t, "epoch"), Seq: rapid.Uint64().Draw(t, "seq")}
		rev := int64(0)
		for range rapid.IntRange(0, 5).Draw(t, "txns") {
			rev += rapid.Int64Range(1, math.MaxInt32).Draw(t, "step")
			b.Txns = append(b.Txns, Txn{Revision: rev, Effects: rapid.SliceOfN(effect, 0, 5).Draw(t, "effects")})
		}
		require.NoError(t, used.Decode(b.Encode()))
		require.Equal(t, b.Epoch, used.Epoch)
		require.Equal(t, b.Seq, used.Seq)
		require.Len(t, used.Txns, len(b.Txns))
		for i := range b.Txns {
			require.Equal(t, b.Txns[i].Revision, used.Txns[i].Revision)
			require.Len(t, used.Txns[i].Effects, len(b.Txns[i].Effects))
			for j := range b.Txns[i].Effects {
				require.Equal(t, b.Txns[i].Effects[j], used.Txns[i].Effects[j])
			}
		}
	})
}

func FuzzDecode(f *testing.F) {
	f.Add(sample().Encode())
	f.Add([]byte{1, 1, 1, 1, 5, 1, flagTombstone, 1, 1})
	commit := sample()
	commit.Txns[1].Record, commit.Txns[1].Subs = []byte("record"), []int64{7, 9}
	f.Add(commit.Encode())
	f.Add([]byte{Version3, 1, 1, 1, 5, 1, flagTombstone | flagGap, 1, 1, 4})
	f.Add([]byte{Version4, 1, 1, 1, 119, Version1, 1, 1, 1, 5, 1, flagTombstone, 1, 1})
	f.Add(CompressHistory(historyOf(make([]byte, minCompressedBytes)).Encode()))
	f.Add([]byte(nil))
	f.Fuzz(func(t *testing.T, cmd []byte) {
		var b, again Batch
		if b.Decode(cmd) != nil {
			return
		}
		last := int64(0)
		for _, txn := range b.Txns {
			if txn.Revision <= last {
				t.Fatalf("revision %d after %d", txn.Revision, last)
			}
			last = txn.Revision
			for _, e := range txn.Effects {
				if len(e.Key) == 0 {
					t.Fatal("empty key")
				}
			}
		}
		canonical := b.Encode()
		if err := again.Decode(canonical); err != nil {
			t.Fatalf("encoding of what was decoded: %v", err)
		}
		if !bytes.Equal(canonical, again.Encode()) {
			t.Fatal("encoding is not stable")
		}
	})
}

func TestClientIdentitiesInBatchSurviveEncoding(t *testing.T) {
	for version, b := range map[byte]*Batch{Version1: sample(), Version2: sample(), Version3: sample()} {
		switch version {
		case Version2:
			b.Txns[1].Record, b.Txns[1].Subs = []byte("record"), []int64{7, 9}
		case Version3:
			b.History = true
			b.Txns[0].Subs, b.Txns[1].Subs = []int64{3, 8}, []int64{0, 1}
		}
		plain := b.Encode()
		require.Equal(t, version, plain[0])
		b.Txns[1].Writer, b.Txns[2].Writer = []byte("who"), []byte("who")
		cmd := b.Encode()
		require.True(t, IsBatch(cmd))
		require.Equal(t, append([]byte{Version4, 2, 1, 0, 2, 3, 'w', 'h', 'o'}, plain...), cmd, "a run for each writer")
		var got Batch
		require.NoError(t, got.Decode(cmd))
		for i := range b.Txns {
			require.Equal(t, b.Txns[i].Writer, got.Txns[i].Writer)
		}
		require.Equal(t, cmd, got.Encode())
		for n := range cmd {
			require.ErrorIs(t, got.Decode(cmd[:n]), ErrMalformed, "cut at %d", n)
		}
		for name, runs := range map[string][]byte{
			"too few": {1, 2, 1, 'w'}, "too many": {1, 4, 1, 'w'}, "none": {2, 3, 0, 0, 0},
			"overflow": {1, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 1, 0},
			"twice":    {0, Version4, 0},
		} {
			require.ErrorIs(t, got.Decode(append(append([]byte{Version4}, runs...), plain...)), ErrMalformed, name)
		}
		require.NoError(t, got.Decode(plain))
		require.Nil(t, got.Txns[1].Writer, "no writer is left of the batch before")
	}
}

func TestBulkDeleteSurvivesEncoding(t *testing.T) {
	bulk := mvcc.Effect{Key: []byte("a"), Tombstone: true, Bulk: &mvcc.BulkDelete{End: []byte("b"), Count: 1 << 33, Lease: -7}}
	for _, txn := range []Txn{
		{Revision: 5, Effects: []mvcc.Effect{bulk, {Key: []byte("c"), Tombstone: true}}},
		{Revision: 5, Effects: []mvcc.Effect{bulk}, Subs: []int64{9}, Record: []byte("r"), Writer: []byte("w")},
	} {
		cmd := (&Batch{Epoch: 1, Seq: 2, Txns: []Txn{txn}}).Encode()
		require.True(t, IsBatch(cmd) && HasBulkDeletes(cmd))
		var got Batch
		require.NoError(t, got.Decode(cmd))
		require.Equal(t, []Txn{txn}, got.Txns)
		require.ErrorIs(t, got.Decode(cmd[1:]), ErrMalformed, "a batch must announce its bulk deletes")
		require.ErrorIs(t, got.Decode(append([]byte{Version5}, cmd...)), ErrMalformed)
	}
	require.False(t, HasBulkDeletes(sample().Encode()))
}
