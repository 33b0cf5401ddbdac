#!/usr/bin/env bash
# Checks the models with spin: each as it is, and each with every mutation that breaks one of its rules, which must be caught. Needs spin and gcc; takes a minute or two.
set -euo pipefail
cd "$(dirname "$0")"

if ! command -v spin >/dev/null; then
  echo "tests/model: spin is missing (Debian: apt-get install spin)" >&2
  exit 2
fi
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
failed=0

# explore MODEL DEFINES OPTIMIZE prints what spin's verifier says, with all defines; LIVE among them asks for the liveness property with weak fairness.
explore() {
  local model=$1 defines=$2 optimize=$3 flags=(-DSAFETY) run=(-m200000) dir
  dir=$(mktemp -d -p "$work")
  cp "$model.pml" "$dir"
  cd "$dir"
  case " $defines " in *" LIVE "*) flags=(-DNFAIR=4) run=(-m200000 -a -f) ;; esac
  # shellcheck disable=SC2046 # one word for each define
  spin $(printf -- '-D%s ' $defines) -a "$model.pml" >spin.log 2>&1 || { cat spin.log; return 1; }
  gcc "$optimize" -w -DCOLLAPSE -DMEMLIM=4000 "${flags[@]}" -o pan pan.c 2>gcc.log || { cat gcc.log; return 1; }
  timeout 600 ./pan "${run[@]}"
}

# expect holds|caught MODEL DEFINES
expect() {
  local want=$1 model=$2 defines=$3 out got states optimize=-O1
  # A mutation is caught early, so compiling takes longer than the search.
  if [ "$want" = caught ]; then optimize=-O0; fi
  out=$(explore "$model" "$defines" "$optimize" 2>&1) || true
  states=$(sed -n 's/^ *\([0-9]*\) states, stored.*/\1/p' <<<"$out" | head -n 1)
  if grep -q 'errors: 0$' <<<"$out" && ! grep -qE 'out of memory|max search depth too small' <<<"$out"; then
    got=holds
  elif grep -qE 'errors: [1-9]' <<<"$out"; then
    got=caught
  else
    got=broken
  fi
  printf '%-14s %-28s %-7s %10s states  %s\n' "$model" "${defines#SELF}" "$got" "${states:-0}" "$(sed -n 's/^pan:1: //p' <<<"$out" | cut -c1-70 | head -n 1)"
  if [ "$got" != "$want" ]; then
    echo "tests/model: $model with \"$defines\": expected $want, got $got" >&2
    if [ "$got" = broken ]; then tail -n 20 <<<"$out" >&2; fi
    failed=1
  fi
}

expect holds ownership SELF
for mutation in NO_WAIT_OUT WAIT_NOT_INHERITED NO_EPOCH_CHECK CHECK_LAST_SEEN SPARES_ANYONE; do
  expect caught ownership "$mutation"
done

for variant in SELF 'LIVE FAULTS=2'; do
  expect holds parallel "$variant"
done
for mutation in ONE_PART_COMMITS ONE_PART_DELIVERS STAGES_UNRESERVED ACQUIRES_AGAIN RESTAGES ANY_ANCHOR STAGES_EARLY RESERVED_IS_ABSENT IN_FLIGHT_IS_ABSENT \
  ABORT_NOT_LOGGED ASKS_CHILD FORGET_EARLY TIMEOUT_ABORTS NO_HORIZON FROZEN_IS_CERTAIN RESPONDS_EARLY FREEZE_PASSES NO_TIMEOUT; do
  expect caught parallel "$mutation"
done

expect holds parallel_order SELF
for mutation in REVISION_EARLY NO_DRAIN WRITE_PASSES WRITE_REPEATED OLD_SEQUENCER IGNORES_PART READ_NO_WAIT LATCHES_VANISH RESOLVES_RESERVED NO_CONFIRM \
  SPLIT_PASSES HANDOVER_PASSES; do
  expect caught parallel_order "EVENTS=1 $mutation"
done

expect holds parallel_wait SELF
for mutation in EQUAL_WAITS JUDGED_ONCE WAITS_FOR_TXN WAITS_INDIRECTLY RESERVES_FIRST ANY_ORDER; do
  expect caught parallel_wait "$mutation"
done

expect holds lease SELF
for mutation in SEPARATE_PROPOSALS MARK_ALONE SPLIT_PASSES DELETE_REPEATED RESPOND_AT_MARK NO_FENCE; do
  expect caught lease "$mutation"
done

expect holds sequencer SELF
for mutation in UNCONFIRMED NEVER_WAITS RAISED_EARLY WINDOW_EARLY RELEASE_FORGETS; do
  expect caught sequencer "$mutation"
done

expect holds votes SELF
for mutation in TERM_RECORDED_LATE RESTART_FORGETS NO_OWN_VOTE ANY_TERM ANY_MEMBER ONE_VOTE JOINS_ROUND IGNORES_CHANGE; do
  expect caught votes "$mutation"
done

for variant in SELF 'ONE_LOG FENCED'; do
  expect holds confirmed "$variant"
done
for mutation in NO_FIRST_RESPONSE IGNORES_READS IGNORES_PARTS ONE_LOG; do
  expect caught confirmed "$mutation"
done

for variant in SELF LIVE; do
  expect holds split "$variant"
done
for mutation in CHILD_EMPTY SERVES_UNTIL_APPLIED SERVES_AGAIN STARTS_EARLY; do
  expect caught split "$mutation"
done

for variant in SELF LIVE; do
  expect holds merge "$variant"
done
for mutation in SERVES_UNTIL_FROZEN COPY_EARLY SEAL_AHEAD NO_ATTEMPT UNFREEZE_LATE DISCARD_EARLY ABSORB_EARLY; do
  expect caught merge "$mutation"
done

expect holds adopt SELF
for mutation in NO_FENCE ANY_SOURCE ANY_FENCE BUILDS_EARLY KEEPS_PLAN IGNORES_KVD SKIPS_UNFIT NO_VOTE ANY_HISTORY IGNORES_CALLERS OWN_REMOVALS; do
  expect caught adopt "$mutation"
done

if [ "$failed" != 0 ]; then exit 1; fi
echo "all models hold, and every mutation is caught"
