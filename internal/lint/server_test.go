package lint

import (
	"slices"
	"strings"
	"testing"
)

// serverLayers orders the packages that assemble a member, from the top. A package may import only
// the packages that follow it in the list.
var serverLayers = []string{
	"server/internal/seat",
	"server/internal/monitor",
	"server/internal/serving",
	"server/internal/health",
	"server/internal/backups",
	"server/internal/storage",
	"server/internal/recovery",
	"server/internal/cluster",
	"server/internal/host",
	"server/internal/forcenew",
	"server/internal/joining",
	"server/internal/groups",
	"server/internal/lifecycle",
}

func serverLayer(dir string) int {
	return slices.IndexFunc(serverLayers, func(layer string) bool { return strings.HasPrefix(dir+"/", layer+"/") })
}

// TestServerPackagesImportOnlyLowerLayers checks the import order in serverLayers. It also checks
// that the public packages below server import none of those layers, because they receive their
// dependencies through their Config.
func TestServerPackagesImportOnlyLowerLayers(t *testing.T) {
	for _, file := range goFiles(t) {
		from := serverLayer(file.dir)
		public := strings.HasPrefix(file.dir, "server/") && !strings.HasPrefix(file.dir, "server/internal/")
		for path, position := range file.imports(t) {
			to := serverLayer(strings.TrimPrefix(path, module+"/"))
			if to >= 0 && (to < from || public) {
				t.Errorf("%s: %s must not import %s, which is in a higher layer", position, file.dir, serverLayers[to])
			}
		}
	}
}
