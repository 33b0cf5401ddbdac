package main

import (
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"slices"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/tests/internal/pods"
)

// podLedger compares what writers and lists saw with the events of a watch. It expects one put per
// revision, and no deletions. The zero value is ready.
type podLedger struct {
	mu sync.Mutex
	// expected has the versions that were acknowledged or listed, and watched those of the events.
	expected, watched []podVersion
	// lists has the revision and the number of keys of each complete list.
	lists   [][2]int64
	created []int64 // the revisions at which the watch saw a new key
	failure error
}

type podVersion struct {
	revision int64
	checksum uint32
}

func versionOf(revision int64, key, value []byte) podVersion {
	return podVersion{revision, crc32.Update(crc32.ChecksumIEEE(key), crc32.IEEETable, value)}
}

func (l *podLedger) expect(revision int64, key, value []byte) {
	v := versionOf(revision, key, value)
	l.mu.Lock()
	defer l.mu.Unlock()
	l.expected = append(l.expected, v)
}

func (l *podLedger) observe(kv *mvccpb.KeyValue) {
	v := versionOf(kv.ModRevision, kv.Key, kv.Value)
	l.mu.Lock()
	defer l.mu.Unlock()
	l.watched = append(l.watched, v)
	if kv.Version == 1 {
		l.created = append(l.created, kv.ModRevision)
	}
}

// watch records the events of all pods until ctx ends.
func (l *podLedger) watch(ctx context.Context, cli *clientv3.Client) {
	ended := errors.New("the watch ended")
	for response := range cli.Watch(ctx, pods.Prefix, clientv3.WithPrefix(), clientv3.WithRev(1)) {
		if err := response.Err(); err != nil {
			ended = fmt.Errorf("the watch failed: %w", err)
		}
		for _, event := range response.Events {
			l.observe(event.Kv)
		}
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.failure = ended
}

// list reads all pods at one revision, in pages, as Kubernetes' API server does.
func (l *podLedger) list(ctx context.Context, cli *clientv3.Client) error {
	var revision, keys int64
	for key, more := pods.Prefix, true; more; {
		limited, cancel := context.WithTimeout(ctx, podTimeout)
		page, err := cli.Get(limited, key, clientv3.WithRange(clientv3.GetPrefixRangeEnd(pods.Prefix)), clientv3.WithLimit(500), clientv3.WithRev(revision))
		cancel()
		if err != nil {
			return fmt.Errorf("listing from %q: %w", key, err)
		}
		more = page.More
		if revision == 0 {
			revision = page.Header.Revision
		}
		for _, kv := range page.Kvs {
			key, keys = string(kv.Key)+"\x00", keys+1
			l.expect(kv.ModRevision, kv.Key, kv.Value)
		}
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.lists = append(l.lists, [2]int64{revision, keys})
	return nil
}

// await waits until the watch has reached a revision, or has made no progress for podTimeout.
func (l *podLedger) await(ctx context.Context, revision int64) error {
	reached, moved := int64(0), time.Now()
	for range timeutil.Every(ctx, 100*time.Millisecond) {
		l.mu.Lock()
		if n := len(l.watched); n > 0 && l.watched[n-1].revision > reached {
			reached, moved = l.watched[n-1].revision, time.Now()
		}
		failure := l.failure
		l.mu.Unlock()
		if failure != nil || reached >= revision {
			return failure
		}
		if time.Since(moved) > podTimeout {
			return fmt.Errorf("the watch is stuck at revision %d of %d", reached, revision)
		}
	}
	return ctx.Err()
}

// verify checks that the watch got every expected version once and in order, and that no list
// missed a key.
func (l *podLedger) verify() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	watched := make(map[podVersion]bool, len(l.watched))
	for i, v := range l.watched {
		watched[v] = true
		if i > 0 && v.revision <= l.watched[i-1].revision {
			return fmt.Errorf("the watch got revision %d after %d", v.revision, l.watched[i-1].revision)
		}
	}
	for _, v := range l.expected {
		if !watched[v] {
			return fmt.Errorf("the watch missed revision %d, or got another key or value", v.revision)
		}
	}
	for _, list := range l.lists {
		if want, _ := slices.BinarySearch(l.created, list[0]+1); list[1] != int64(want) {
			return fmt.Errorf("the list at revision %d has %d keys, but the watch saw %d", list[0], list[1], want)
		}
	}
	return nil
}
