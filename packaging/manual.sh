#!/usr/bin/env bash
# Copies the manual into the given directory, for packages and archives. A link to a file that is not
# copied becomes plain text with the file's path in the source.
set -euo pipefail
mkdir -p "$1"
target=$(realpath "$1")
cd "$(dirname "$0")/.."
cp -r README.md CHANGELOG.md SECURITY.md LICENSE docs "$target"
cd "$target"
chmod -R u=rwX,go=rX .
for page in *.md docs/*.md docs/internals/*.md; do
  for link in $(grep -oE '\]\([[:alnum:]_./-]+[#)]' "$page" | sed -E 's/^..//; s/.$//' | sort -u); do
    file=$(realpath -m --relative-to=. "$(dirname "$page")/$link")
    [ -e "$file" ] || sed -i -zE "s,\[([^][]*)\]\(${link//./\\.}(#[^)]*)?\),\1 (source file \`$file\`),g; s,\`$file\` \(source file \`$file\`\),\`$file\`,g" "$page"
  done
done
