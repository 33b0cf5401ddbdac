package multiraft

// FlushLog flushes the memtables of the Raft log store, so that the store no longer needs its
// current write-ahead log (*.log) files. See logstore.Store.Flush.
func (h *Host) FlushLog() error {
	if err := h.enter(); err != nil {
		return err
	}
	defer h.leave()
	return h.logs.Load().Flush()
}
