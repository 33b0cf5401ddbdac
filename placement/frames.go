package placement

import (
	"fmt"

	"go.uber.org/zap"

	"github.com/kvd-io/kvd/placement/sequencer"
)

// HandleFrame processes a sequencer message (frame) from another member. It does not retain the
// slice.
func (n *Node) HandleFrame(from uint64, frame []byte) {
	if err := n.handleFrame(from, frame); err != nil {
		n.stats.Malformed.Add(1)
		n.log.Debug("placement: frame refused", zap.Uint64("member", from), zap.Error(err))
	}
}

func (n *Node) handleFrame(from uint64, frame []byte) error {
	if len(frame) == 0 {
		return sequencer.ErrFrame
	}
	switch frame[0] {
	case sequencer.FrameAsk:
		a, err := sequencer.DecodeAsk(frame)
		if err != nil {
			return err
		}
		n.leaving.alive(from, a.Incarnation)
		n.sequencing.seq.Handle(from, a)
	case sequencer.FrameAnswer:
		a, err := sequencer.DecodeAnswer(frame)
		if err != nil {
			return err
		}
		n.sequencing.client.Answer(&a)
	case sequencer.FrameLeave:
		l, err := sequencer.DecodeLeave(frame)
		if err != nil {
			return err
		}
		n.leaving.recordAnnouncement(from, l)
		if l.Stage == sequencer.Drained {
			n.claimant.checkYield.signal()
		}
	case sequencer.FrameTake:
		t, err := sequencer.DecodeTake(frame)
		if err != nil {
			return err
		}
		n.claimant.takeOver.Store(t.Epoch)
		n.claimant.checkOwnership.signal()
	default:
		return fmt.Errorf("%w: kind %#x", sequencer.ErrFrame, frame[0])
	}
	return nil
}

// PeerDown notifies the node that the request connection to a member was lost. Sequencer requests
// that were in flight to that member are resent.
func (n *Node) PeerDown(member uint64) {
	n.sequencing.client.PeerDown(member)
	n.scheduler.lost.signal()
}
