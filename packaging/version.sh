#!/bin/sh
# The version of a release as all of its files have it: the tag of this commit, such as v0.3.0. Between
# two releases it is one that sorts after the former: v0.3.0+12.gabcdef012345.
# Without any tag, it is v0.LEVEL.0-TIME+COMMIT, as in version/origin.go.
set -e
cd "$(dirname "$0")/.."
if ! described=$(git describe --tags --match 'v[0-9]*' --abbrev=12 --dirty 2>/dev/null); then
	level=$(sed -n 's/^[[:space:]]*Newest = Level//p' version/level.go)
	time=$(TZ=UTC git log -1 --format=%cd --date=format-local:%Y%m%d%H%M%S)
	commit=$(git describe --always --exclude '*' --abbrev=12 --dirty | sed -E 's/^(.{8})[0-9a-f]*/\1/')
	described=v0.${level:?}.0-$time+$commit
fi
echo "$described" | sed -E 's/-([0-9]+)-g([0-9a-f]+)/+\1.g\2/; s/(\+.*)-dirty$/\1.dirty/; s/-dirty$/+dirty/'
