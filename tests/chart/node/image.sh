#!/usr/bin/env bash
# Prints the archive of a container image with the files of a directory. Its PATH is the root directory:
#
#   image.sh DIRECTORY COMMAND TAG...
set -euo pipefail
programs=$1 command=$2
shift 2
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT

tar -C "$programs" --owner=0 --group=0 --dereference -cf "$dir/layer.tar" .
layer=$(openssl dgst -sha256 -r "$dir/layer.tar" | cut -d' ' -f1)
cat >"$dir/config.json" <<END
{"architecture": "$(dpkg --print-architecture)", "os": "linux", "config": {"Env": ["PATH=/"], "Cmd": ["/$command"]},
 "rootfs": {"type": "layers", "diff_ids": ["sha256:$layer"]}}
END
tags=$(printf ', "%s"' "$@")
echo "[{\"Config\": \"config.json\", \"RepoTags\": [${tags#, }], \"Layers\": [\"layer.tar\"]}]" >"$dir/manifest.json"
tar -C "$dir" -c manifest.json config.json layer.tar
