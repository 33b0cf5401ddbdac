package logstore

// Flush writes the memtables to tables and starts a new write-ahead log. Afterward, the store no
// longer needs the earlier *.log files.
func (s *Store) Flush() error { return s.db.Flush() }
