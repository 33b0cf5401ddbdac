package version

// archived is filled in by `git archive` (see .gitattributes) with the commit hash, the commit time
// and the output of `git describe`. A source archive has no git history, so this is how a build
// from it learns its version.
const archived = "$Format:%H %ct %(describe:tags=true)$"
