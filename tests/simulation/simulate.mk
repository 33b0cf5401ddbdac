# The deterministic simulator. See docs/internals/testing.md.

SIMULATE = go run -buildvcs=false ./tests/simulation/run $(if $(MISTAKE),-mistake $(MISTAKE)) $(if $(ONLY),-only $(ONLY))

.PHONY: simulate simulate-gate simulate-mistakes simulate-coverage
simulate: go ## Whole clusters with faults in virtual time: fresh seeds for DURATION, or SEED=n to replay one with its log.
	$(SIMULATE) $(if $(SEED),-seed $(SEED)) $(if $(SEEDS),-seeds $(SEEDS)) $(if $(DURATION),-duration $(DURATION)) $(ARGS)

simulate-gate: go ## Fixed seeds of the simulator, and the check that a seed replays exactly.
	$(SIMULATE) -gate $(ARGS)

simulate-mistakes: go ## Put known bugs back one at a time and check that the simulator finds them; MISTAKE=name selects one.
	$(SIMULATE) -mistakes $(ARGS)

simulate-coverage: go ## Measure which statements of the core packages SEEDS fresh seeds (default 200) of the simulator reach.
	$(SIMULATE) -cover -seeds $(or $(SEEDS),200) $(ARGS)
