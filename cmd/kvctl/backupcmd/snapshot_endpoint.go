package backupcmd

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync"

	"github.com/spf13/cobra"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/etcdctl/v3/ctlv3/command"

	"github.com/kvd-io/kvd/cmd/kvctl/cli"
)

// maxRevisionLag is how many revisions a member may lag and still count as up to date, because
// members are not queried at the same instant.
const maxRevisionLag = 10_000

// connectToBest connects to the endpoint that is best suited for downloading a snapshot. If there
// are several endpoints, it prints the one that it chose.
func connectToBest(cmd *cobra.Command, global *command.GlobalFlags) (*clientv3.Client, error) {
	client, err := cli.Connect(cmd, global)
	if err != nil || len(client.Endpoints()) == 1 {
		return client, err
	}
	defer client.Close()
	config, err := cli.ClientConfig(cmd, global)
	if err != nil {
		return nil, err
	}
	best, err := bestEndpoint(cmd.Context(), client, *config, global)
	if err != nil {
		return nil, err
	}
	fmt.Fprintf(cmd.ErrOrStderr(), "Taking the snapshot from %s (selected from %d endpoints)\n", best, len(client.Endpoints()))
	config.Endpoints = []string{best}
	if err := cli.AddCredentials(config, global); err != nil {
		return nil, err
	}
	return clientv3.New(*config)
}

// bestEndpoint queries the status of all endpoints and chooses one.
func bestEndpoint(ctx context.Context, client *clientv3.Client, config clientv3.Config, global *command.GlobalFlags) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, global.CommandTimeOut)
	defer cancel()
	all := make([]candidate, len(config.Endpoints))
	causes := cli.ReachEach(ctx, config, global.DialTimeout)
	var wait sync.WaitGroup
	for i, endpoint := range config.Endpoints {
		all[i] = candidate{endpoint: endpoint, err: causes[i]}
		if causes[i] == nil {
			wait.Go(func() { all[i].status, all[i].err = client.Status(ctx, endpoint) })
		}
	}
	wait.Wait()
	return choose(all)
}

// candidate is an endpoint with its status.
type candidate struct {
	endpoint string
	status   *clientv3.StatusResponse
	err      error
}

// choose returns the best endpoint to take a snapshot from. It prefers healthy, up-to-date voting
// members, and among those a follower, which has less load than the leader. In a tie, the first
// endpoint wins.
func choose(all []candidate) (string, error) {
	newest := int64(0)
	for _, c := range all {
		if c.err == nil {
			newest = max(newest, c.status.Header.GetRevision())
		}
	}
	faults := func(c candidate) (n int) {
		if c.err != nil {
			return 1 << 4
		}
		for i, fault := range []bool{
			c.status.Header.GetMemberId() == c.status.Leader,
			c.status.Header.GetRevision() < newest-maxRevisionLag,
			c.status.IsLearner,
			len(c.status.Errors) > 0,
		} {
			if fault {
				n |= 1 << i
			}
		}
		return n
	}
	best := slices.MinFunc(all, func(a, b candidate) int { return cmp.Compare(faults(a), faults(b)) })
	return best.endpoint, best.err
}
