package multiraft

// FlushLog makes the Raft log independent of its current *.log files; see logstore.Store.Flush.
func (h *Host) FlushLog() error {
	if err := h.enter(); err != nil {
		return err
	}
	defer h.leave()
	return h.logs.Load().Flush()
}
