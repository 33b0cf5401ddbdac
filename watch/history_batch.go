package watch

// maxBatchSize limits a catch-up group's concurrent reads from other members.
const maxBatchSize = 16

// batchSizer decides how many reads from other members a catch-up group sends at once. Concurrency
// hides the round trips of small reads. Large reads would only compete for the link, until all of
// them time out. The sizer belongs to the group, because it must outlast a discarded reader.
type batchSizer struct {
	// readBytes estimates the size of a read. It rises at once, and falls gradually.
	readBytes int
}

// size returns the number of reads that are expected to fit into a number of bytes.
func (b *batchSizer) size(bytes int) int { return max(1, min(bytes/(b.readBytes+1), maxBatchSize)) }

// observe records the size of a read.
func (b *batchSizer) observe(bytes int) { b.readBytes = max(b.readBytes, bytes) }

// decay is called once for each step that waits for a batch, and for each background read.
func (b *batchSizer) decay() { b.readBytes -= b.readBytes / 4 }
