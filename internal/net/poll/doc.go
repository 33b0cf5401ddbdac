// Package poll is the single mechanism by which a member queries all members for their state and
// activity. Members that are down, too slow or on an older release are listed, and the result
// covers the rest.
//
// It must never fail because another member fails, and never wait for the sequencer.
package poll
