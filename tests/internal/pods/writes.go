package pods

import "iter"

// Write is one version of a pod, or its deletion.
type Write struct {
	Pod   int
	Phase Phase
}

// lag is the number of other pods that are created until a pod reaches a phase. From Terminating
// on, it counts from the start of the deletion. Versions of one pod are therefore not adjacent.
var lag = [...]int{Scheduled: 5, Starting: 50, Running: 200, Ready: 500, Stopped: 100, Deleted: 110}

// Writes returns the endless writes of a cluster that creates pods. If live is positive, each pod
// that becomes ready beyond that number replaces a random older one.
func Writes(live int) iter.Seq[Write] {
	return func(yield func(Write) bool) {
		var ready []int
		terminating, random := map[int]int{}, namesOf(ofDeletions, 0) // by the step at which the deletion began
		for step := 0; ; step++ {
			for phase := Created; phase <= Ready; phase++ {
				if step >= lag[phase] && !yield(Write{step - lag[phase], phase}) {
					return
				}
			}
			if newest := step - lag[Ready]; newest >= 0 && len(ready) < live {
				ready = append(ready, newest)
			} else if len(ready) > 0 {
				i := random.IntN(live)
				terminating[step], ready[i] = ready[i], newest
			}
			for phase := Terminating; phase <= Deleted; phase++ {
				if pod, ok := terminating[step-lag[phase]]; ok && !yield(Write{pod, phase}) {
					return
				}
			}
			delete(terminating, step-lag[Deleted])
		}
	}
}
