package traffic

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"golang.org/x/sync/errgroup"
)

// cargoValueBytes is the size of each value that Cargo writes.
const cargoValueBytes = 64 << 10

// Cargo writes bulk data, so that shards become large and a member that was down has much to catch
// up on. The data is read back only at the end of a test. Its keys sort before and after the
// clients' keys, so they are in the first and the last shard.
type Cargo struct {
	cli  *clientv3.Client
	seed uint64
	// loaded is the number of values written so far.
	loaded int
}

// NewCargo returns a Cargo whose values are determined by the seed.
func NewCargo(cli *clientv3.Client, seed uint64) *Cargo { return &Cargo{cli: cli, seed: seed} }

// Loaded returns the number of values written so far.
func (c *Cargo) Loaded() int { return c.loaded }

func (c *Cargo) key(i int) string { return fmt.Sprintf("%c/%07d", "az"[i%2], i) }

func (c *Cargo) value(i int) []byte {
	var seed [32]byte
	binary.LittleEndian.PutUint64(seed[:], c.seed)
	binary.LittleEndian.PutUint64(seed[8:], uint64(i))
	value := make([]byte, cargoValueBytes)
	rand.NewChaCha8(seed).Read(value)
	return value
}

// Load writes the given number of additional megabytes, a few values at a time, and retries until
// all are acknowledged.
func (c *Cargo) Load(ctx context.Context, megabytes int) error {
	end := c.loaded + megabytes<<20/cargoValueBytes
	work, ctx := errgroup.WithContext(ctx)
	work.SetLimit(4)
	for i := c.loaded; i < end; i++ {
		work.Go(func() error { return c.put(ctx, i) })
	}
	c.loaded = end
	return work.Wait()
}

func (c *Cargo) put(ctx context.Context, i int) error {
	for {
		one, cancel := context.WithTimeout(ctx, 5*time.Second)
		_, err := c.cli.Put(one, c.key(i), string(c.value(i)))
		cancel()
		if err == nil {
			return nil
		}
		if ctx.Err() != nil {
			return fmt.Errorf("loading cargo: %w", err)
		}
	}
}

// Check reads the values that Load wrote back through cli, and verifies them. It checks only the
// given number of values, starting with the first.
func (c *Cargo) Check(ctx context.Context, cli *clientv3.Client, loaded int) error {
	const page = 64
	var errs []error
	for side := range 2 {
		for i := side; i < loaded; i += 2 * page {
			got, err := cli.Get(ctx, c.key(i), clientv3.WithRange(c.key(i+2*page)))
			if err != nil {
				return fmt.Errorf("reading the cargo: %w", err)
			}
			stored := map[string][]byte{}
			for _, kv := range got.Kvs {
				stored[string(kv.Key)] = kv.Value
			}
			for k := i; k < min(i+2*page, loaded); k += 2 {
				if !bytes.Equal(stored[c.key(k)], c.value(k)) {
					errs = append(errs, fmt.Errorf("%s was acknowledged, and has %d bytes that differ", c.key(k), len(stored[c.key(k)])))
				}
			}
		}
	}
	if len(errs) > maxReported {
		errs = append(errs[:maxReported], fmt.Errorf("and %d parcels more", len(errs)-maxReported))
	}
	return errors.Join(errs...)
}
