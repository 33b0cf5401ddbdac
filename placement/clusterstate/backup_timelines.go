package clusterstate

// BackupTimelines returns the number of the timeline that the cluster's continuous backup writes,
// plus one. It returns 0 if none is recorded.
func (v *View) BackupTimelines() uint32 { return v.backup.GetLines() }
