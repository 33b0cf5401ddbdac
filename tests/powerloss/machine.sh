#!/usr/bin/env bash
# Checks whether this machine can mount ext4 on a loop device in a private mount namespace. If not, prints why and fails.
set -euo pipefail
exec 2>&1

dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
mkdir "$dir/disk"
truncate -s 16M "$dir/image"
mkfs.ext4 -q "$dir/image"
unshare --mount mount -o loop "$dir/image" "$dir/disk"
