package node

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"

	"github.com/kvd-io/kvd/internal/disk/durable"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/server/config"
)

// ledgerName is the file of a PortLedger in the data directory. It may be missing, and older
// releases ignore it.
const ledgerName = "tenant-ports.json"

// PortLedger remembers on disk which ports this host has given to tenants. A tenant's record stores
// only a position in the --tenant-ports range, so changing the start of that range would shift
// tenants onto each other's ports. The ledger detects this.
type PortLedger struct {
	path  string
	flags *config.Tenants
	// firstPorts has an entry for each port that was given to a tenant. The value is the first port
	// of the --tenant-ports range at that time.
	firstPorts map[int]int
}

// OpenPortLedger reads the record of tenant ports in a data directory. It fails if the current
// --tenant-ports would give a previously used port to a different tenant.
func OpenPortLedger(dataDir string, flags *config.Tenants) (*PortLedger, error) {
	l := &PortLedger{path: filepath.Join(dataDir, ledgerName), flags: flags}
	text, err := os.ReadFile(l.path)
	if flags.Ports() == 0 || errors.Is(err, fs.ErrNotExist) {
		return l, nil
	}
	if err == nil {
		err = json.Unmarshal(text, &l.firstPorts)
	}
	if err != nil {
		return nil, fmt.Errorf("cannot read %s: %w; make sure that --tenant-ports starts at the same port as before, and delete the file",
			l.path, err)
	}
	for _, port := range slices.Sorted(maps.Keys(l.firstPorts)) {
		if first := l.firstPorts[port]; first != flags.FirstPort && port >= flags.FirstPort && port <= flags.LastPort {
			return nil, fmt.Errorf("--tenant-ports %d-%d would send the clients of port %d to another tenant, because the range used to "+
				"start at %d: keep that first port and raise the last one. If no client uses the old ports anymore, delete %s",
				flags.FirstPort, flags.LastPort, port, first, l.path)
		}
	}
	return l, nil
}

// missing reports whether the host has tenant ports, but no ledger file yet.
func (l *PortLedger) missing() bool { return l.flags.Ports() > 0 && l.firstPorts == nil }

// record adds the ports of the given tenants. It writes the file only if a port is new, or the
// file is missing.
func (l *PortLedger) record(tenants []*kvdpb.Tenant) error {
	next := map[int]int{}
	for _, t := range tenants {
		if port := l.flags.Port(t.Port); port != 0 && l.firstPorts[port] == 0 {
			next[port] = l.flags.FirstPort
		}
	}
	if len(next) == 0 && !l.missing() {
		return nil
	}
	maps.Copy(next, l.firstPorts)
	text, err := json.Marshal(next)
	if err == nil {
		err = durable.WriteFile(l.path, text)
	}
	if err == nil {
		l.firstPorts = next
	}
	return err
}
