package node

import (
	"cmp"
	"fmt"
	"path/filepath"
	"strings"

	"github.com/kvd-io/kvd/internal/feature/adopt/files"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// keptEtcdDir returns the absolute path of a data directory if it still has etcd's files.
func keptEtcdDir(dir string) string {
	if dir == "" || !files.Kept(dir) {
		return ""
	}
	absolute, _ := filepath.Abs(dir) // fails only without a working directory
	return cmp.Or(absolute, dir)
}

// keptEtcdFiles returns a warning if members still have the files that they were converted from.
func keptEtcdFiles(members []*kvdpb.MemberStatus) []*kvdpb.Problem {
	var places []string
	for _, m := range members {
		if dir := m.Report.GetKeptEtcdDir(); dir != "" {
			places = append(places, fmt.Sprintf("%s (%s)", cmp.Or(m.Name, fmt.Sprintf("%x", m.MemberId)), dir))
		}
	}
	if len(places) == 0 {
		return nil
	}
	return []*kvdpb.Problem{{
		Kind:   kvdpb.Problem_ETCD_FILES_KEPT,
		What:   "etcd's files from before the conversion use disk space and keep old values on " + strings.Join(places, ", "),
		Advice: "once you no longer need kvctl adopt undo, run kvctl adopt finish with the data directory on each of these members",
	}}
}
