package simulation

import (
	"context"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// hangDisksBehindForwardingHost hangs the disk of each host in turn, while a tenant's clients watch
// at all hosts. One host has no member of the tenant, and forwards its client. The watches at all
// healthy hosts must continue.
func hangDisksBehindForwardingHost(s *spread) {
	s.splitKeys = nil
	moveIntoTenant(s.round)
	for _, victim := range s.members {
		ctx, cancel := context.WithCancel(context.Background())
		var watches []clientv3.WatchChan
		for _, m := range s.others(victim) {
			s.eventually("the tenant serves at "+m.Name, func(ctx context.Context) error { _, err := m.cli.Put(ctx, "k", "v"); return err })
			watches = append(watches, m.cli.Watch(ctx, "k", clientv3.WithRev(1)))
		}
		victim.HangDisk()
		for _, m := range s.others(victim) {
			var put *clientv3.PutResponse
			s.eventually("the tenant serves at "+m.Name+" without "+victim.Name, func(ctx context.Context) (err error) {
				put, err = m.cli.Put(ctx, "k", "v")
				return err
			})
			for _, watch := range watches {
				s.awaitEvent(watch, put.Header.Revision)
			}
		}
		cancel()
		s.heal()
		time.Sleep(5 * time.Second)
	}
}
