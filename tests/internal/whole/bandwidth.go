package whole

import "time"

const (
	// sendBuffer is the size of a connection's send buffer, as the time that it takes to drain. It
	// is also the interval at which the parts of a large write arrive.
	sendBuffer = 50 * time.Millisecond
	// maxTransferPause is the longest pause within one Transfer.
	maxTransferPause = 500 * time.Millisecond
)

// Transfer is a period of virtual time in which bulk data, such as the copy of a replica, saturated
// a connection between two members. Raft messages and forwarded requests are not bulk data.
type Transfer struct{ Began, Ended time.Duration }

// transmit sends data no faster than the network's bandwidth allows.
func (c *conn) transmit(data []byte) {
	rate := c.n.Bandwidth
	if rate == 0 || c.p.id == 0 || c.other.p.id == 0 {
		c.send(segment{data: data})
		return
	}
	for len(data) > 0 {
		size := min(int64(len(data)), rate/int64(time.Second/sendBuffer))
		c.drainedAt = max(c.drainedAt, rt.now()) + size*int64(time.Second)/rate
		c.send(segment{data: data[:size]})
		data = data[size:]
	}
	if c.kind == OtherConns && c.writableAt() > rt.now() {
		c.recordTransfer()
	}
}

// writableAt returns the virtual time from which the send buffer accepts another write.
func (c *conn) writableAt() int64 { return c.drainedAt - int64(sendBuffer) }

func (c *conn) recordTransfer() {
	w := c.n.w
	if c.transfer == nil || w.Now() > c.transfer.Ended+maxTransferPause {
		c.transfer = &Transfer{Began: w.Now()}
		c.n.Transfers = append(c.n.Transfers, c.transfer)
	}
	c.transfer.Ended = time.Duration(c.drainedAt - w.began)
}
