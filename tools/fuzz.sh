#!/usr/bin/env bash
# Runs the fuzz targets of the given directories, or all of them: tools/fuzz.sh [LIMIT [DIRECTORY...]]. LIMIT is a duration
# such as 10s, or a number of inputs such as 5000x. Stops at the first failure, whose input go test writes to testdata/fuzz/
# next to the target.
set -euo pipefail
cd "$(dirname "$0")/.."
limit=${1:-10s}
files=()
for directory in "${@:2}"; do
  files+=(":(glob)$directory/*_test.go")
done

found=0
while IFS=: read -r file target; do
  found=1
  echo "fuzz: $target in $(dirname "$file") for $limit"
  go test -vet=off "./$(dirname "$file")" -run '^$' -fuzz "^$target\$" -fuzztime "$limit" -fuzzminimizetime 10x
done < <(git ls-files -z --cached --others --exclude-standard -- "${files[@]:-*_test.go}" |
  xargs -0 -r grep -HoE '^func Fuzz[A-Za-z0-9_]+' | sed 's/:func /:/' | sort)

if [ "$found" = 0 ]; then
  echo "fuzz: no target found" >&2
  exit 1
fi
