package main

import (
	"bytes"
	"compress/flate"
	"math/rand/v2"
	"strconv"
)

// document returns the value of key n for benchmarks that measure disk usage: JSON-like text,
// truncated to size bytes. It depends only on n and size, so all systems store the same data. Names
// repeat while IDs and timestamps do not, so it compresses about as well as real documents.
func document(n, size int) []byte {
	rng := rand.New(rand.NewPCG(uint64(n), 15))
	pick := func(words []string) string { return words[rng.IntN(len(words))] }
	b := make([]byte, 0, size+256)
	b = append(b, `{"name":"`...)
	b = append(b, pick(services)...)
	b = append(b, '-')
	b = strconv.AppendUint(b, rng.Uint64()>>24, 36)
	b = append(b, `","uid":"`...)
	b = strconv.AppendUint(b, rng.Uint64()|1<<63, 16)
	b = append(b, `","zone":"`...)
	b = append(b, pick(zones)...)
	b = append(b, `","events":[`...)
	for len(b) < size {
		b = append(b, `{"at":17`...)
		b = strconv.AppendUint(b, 10_000_000+rng.Uint64N(90_000_000), 10)
		b = append(b, `,"state":"`...)
		b = append(b, pick(states)...)
		b = append(b, `","node":"node-`...)
		b = strconv.AppendUint(b, rng.Uint64N(5000), 10)
		b = append(b, `","trace":"`...)
		b = strconv.AppendUint(b, rng.Uint64()>>16, 16)
		b = append(b, `","note":"`...)
		for range 3 + rng.IntN(4) {
			b = append(b, pick(words)...)
			b = append(b, ' ')
		}
		b = strconv.AppendUint(b, rng.Uint64N(100_000), 10)
		b = append(b, `"},`...)
	}
	return b[:size]
}

// objects returns a pool of values that resemble Kubernetes objects. Half of each value is document
// text with repeated names. The other half is base64 of random bytes, like certificates, digests
// and compressed releases. A store therefore gains a little from compression.
func objects(size int) [][]byte {
	const (
		piece = 128
		all   = 8 << 20
		few   = 16
		many  = 4096
	)
	out := make([][]byte, min(max(all/size, few), many))
	for n := range out {
		rng := rand.New(rand.NewPCG(uint64(n), 16))
		b := document(n, size)
		for at := piece; at < size; at += 2 * piece {
			for i := at; i < min(at+piece, size); i++ {
				b[i] = base64Digits[rng.IntN(len(base64Digits))]
			}
		}
		out[n] = b
	}
	return out
}

const base64Digits = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/"

var (
	services = []string{"billing", "catalog", "checkout", "gateway", "identity", "inventory", "mailer", "orders", "search", "sessions", "shipping", "tracker"}
	zones    = []string{"eu-north-1a", "eu-north-1b", "eu-west-2a", "us-east-1c", "us-west-1a"}
	states   = []string{"draining", "failed", "pending", "ready", "running", "starting", "stopped"}
	words    = []string{
		"address", "after", "answer", "before", "cannot", "certificate", "changed", "connection", "container", "deadline", "disk", "endpoint",
		"expired", "from", "health", "image", "leader", "lease", "limit", "memory", "mounted", "network", "probe", "pulled",
		"refused", "restarted", "rolled", "scheduled", "secret", "until", "volume", "waiting",
	}
)

// packed returns the compressed size of a sample of values as a fraction of their original size.
// value returns the n-th value. The values are compressed together, as in a store's blocks.
func packed(value func(n int) []byte) (float64, error) {
	const block = 32 << 10
	var plain []byte
	for n := 0; len(plain) < block; n++ {
		plain = append(plain, value(n)...)
	}
	var out bytes.Buffer
	w, err := flate.NewWriter(&out, flate.DefaultCompression)
	if err != nil {
		return 0, err
	}
	if _, err := w.Write(plain); err != nil {
		return 0, err
	}
	if err := w.Close(); err != nil {
		return 0, err
	}
	return float64(out.Len()) / float64(len(plain)), nil
}
