// Package poll is the one way in which a member asks all members how they are and what they do.
// Whoever is down, late or of an older release is named, and the answer is about the rest.
//
// It must never fail because another member does, and never wait for the sequencer.
package poll
