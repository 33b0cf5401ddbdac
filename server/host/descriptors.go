package host

import (
	"errors"
	"fmt"
	"io/fs"
	"os"

	"go.uber.org/zap"

	"github.com/kvd-io/kvd/server/descriptors"
	"github.com/kvd-io/kvd/shard/manager"
)

// openDescriptors divides the file descriptor limit of this process into budgets.
func (h *Host) openDescriptors(openStores func() int) error {
	limit, err := descriptors.Limit()
	if err != nil {
		return err
	}
	stores, err := h.expectedStores()
	if err != nil {
		return err
	}
	h.Descriptors, err = descriptors.New(descriptors.Config{
		Limit: limit, Stores: stores, Open: openStores, Others: h.Roster.peerCount,
		Logger: h.Log.Named("descriptors"),
	})
	if err != nil {
		return err
	}
	h.OnClose(h.Descriptors.Close)
	h.Log.Info("allocated file descriptor budgets",
		zap.Int("limit", limit), zap.Int("client-connections", h.Descriptors.Stats().MostClients))
	return nil
}

// expectedStores returns how many stores this member will open: one for the placement group, and
// one for each replica that it has or will have after the bootstrap.
func (h *Host) expectedStores() (int, error) {
	replicas, err := os.ReadDir(h.Dir.Join(manager.Dir))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return 0, fmt.Errorf("read the shard directories: %w", err)
	}
	n := 0
	for _, r := range replicas {
		if r.IsDir() {
			n++
		}
	}
	if h.Identity.Fresh && h.Identity.Bootstrap != nil {
		n = len(h.Config.InitialSplitKeys) + 1
	}
	return n + 1, nil
}
