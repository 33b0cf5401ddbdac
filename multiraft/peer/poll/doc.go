// Package poll is the single mechanism by which a member queries all members for their state and
// activity. Members that are down or too slow are listed, and the result covers the rest.
//
// [Reports] serves and requests the report that a member makes on its own state. Each caller
// selects the section that it needs: fitness, CPU use, load or condition.
//
// It must never fail because another member fails, and never wait for the sequencer.
package poll
