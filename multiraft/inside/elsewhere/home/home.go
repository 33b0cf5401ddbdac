package home

import (
	// This import makes Go initialize Dragonboat's settings before this package.
	_ "github.com/lni/dragonboat/v4/raftpb"

	"github.com/kvd-io/kvd/multiraft/inside/elsewhere"
)

func init() { elsewhere.Return() }
