package lint

import (
	"fmt"
	"go/ast"
	"path"
	"slices"
	"strings"
	"testing"
)

// publicPackages are meant for outside programs, so their API may grow. See docs/promises.md.
var publicPackages = []string{"embed", "direct", "proto/kvdpb", "backup/etcdfile"}

// apiExceptions lists new exported names that could not be put under internal, each with the
// reason. A key is "directory.Name" or "directory.Type.Member". From the next release on, these
// names are covered by the compatibility guarantee.
var apiExceptions = map[string]string{
	"multiraft.Host.Copies":                      "the server reads the progress of replica copies from its Raft host",
	"internal/feature/health/node.Config.Copies": "package health supplies the parts of a report only through Config",
	"version.Level7":                             "each compatibility level is a constant of package version",

	"backup/archive.Catalog.Markers":                      "a timeline's files are listed only through Catalog",
	"internal/feature/backup/node.Config.Register":        "the server configures the archiver only through Config",
	"internal/feature/backup/node.Config.HostIncarnation": "the server configures the archiver only through Config",
	"internal/feature/backup/node.Included.Register":      "the server configures the archiver only through Config",

	"api.Config.CaughtUp":                                   "the server configures the API only through Config",
	"api.Config.Progress":                                   "the server configures the API only through Config",
	"api.Storage.Lag":                                       "the server configures the API only through Config",
	"multiraft.Stats.Unapplied":                             "the metrics read the counters of Raft only through Stats",
	"placement/authstate.Standby.OwnUsers":                  "requests see a standby's state only through the auth state",
	"internal/feature/migrate/node.Config.CheckAuthDisable": "the server configures a standby only through Config",
	"placement.Config.Space":                                "the server configures placement only through Config",
	"placement.Config.MayReturn":                            "the server configures placement only through Config",
	"placement.Node.ListedMembers":                          "placement owns the member list",
	"placement.Node.RemoveMemberUnchecked":                  "placement owns the member list",
	"placement/clusterstate.View.Listed":                    "other packages read the cluster state only through View",
	"placement/clusterstate.View.Dispensable":               "other packages read the cluster state only through View",
	"placement/clusterstate.View.Missing":                   "other packages read the cluster state only through View",
	"placement/clusterstate.View.PlannedReplicas":           "other packages read the cluster state only through View",
	"placement/clusterstate.View.ReplicasLimited":           "other packages read the cluster state only through View",
	"placement/clusterstate.View.MergedEntries":             "other packages read the cluster state only through View",
	"placement/clusterstate.View.Incarnation":               "other packages read the cluster state only through View",
	"placement/scheduling.Plan.Space":                       "the signature of NewPlan is released",
	"placement/scheduling.Plan.MayReturn":                   "the signature of NewPlan is released",
	"placement/seating.Plan.Voters":                         "readiness must wait for exactly what the plan will do",
	"placement/seating.Plan.ForLearners":                    "readiness must wait for exactly what the plan will do",
	"server/metrics.Sources.Applied":                        "the server configures the metrics only through Sources",
	"server/safety.Config.MissingTenants":                   "the interfaces in Config are released",
	"server/safety.Config.Receiving":                        "the interfaces in Config are released",
	"server/safety.Safety.CaughtUp":                         "package safety owns readiness",
	"server/safety.Safety.InSync":                           "package safety owns readiness",

	"backup/datadir.Dir.Record":        "package datadir owns the identity file",
	"backup/datadir.Stamp.ForcedFrom":  "package datadir owns the identity file",
	"backup/datadir.Stamp.Incarnation": "package datadir owns the identity file",
	"backup/datadir.Stamp.PeerURLs":    "package datadir owns the identity file",
	"multiraft.CheckLogs":              "package multiraft owns the directories of the Raft log",
	"multiraft/peer.Config.ForcedFrom": "the server configures the peer port only through Config",
	"multiraft/peer.Config.Origin":     "the server configures the peer port only through Config",
	"server.CheckDataDir":              "kvd check must make the same checks as a starting member",

	"multiraft.Config.CopyRate": "the server configures multiraft only through Config",
	"multiraft.Config.Joined":   "the server configures multiraft only through Config",
	"multiraft.Config.Disks":    "the server configures multiraft only through Config",
	"mvcc.Store.Copies":         "a shard copies its store through an internal interface",
	"shard.Replica.Copies":      "multiraft copies a shard through an internal interface",
	"server/space.ReserveOf":    "copies need the reserve before the guard exists",
}

func TestNewExportedNamesAreOnlyInInternalPackages(t *testing.T) {
	for _, problem := range checkAPI(ownFiles(t), apiExceptions) {
		t.Error(problem)
	}
}

// checkAPI reports each exported name that is neither part of a release nor listed in exceptions.
// It also reports exceptions that are not needed.
func checkAPI(files []*goFile, exceptions map[string]string) (problems []string) {
	released, members, needed := releasedNames(files), exportedMembers(files), map[string]bool{}
	isNew := func(file *goFile, d declaration, name string) bool {
		if released[strings.ReplaceAll(file.dir, "/", "_")+"."+name] {
			return false
		}
		name = file.dir + "." + name
		if needed[name] = true; exceptions[name] == "" {
			problems = append(problems, fmt.Sprintf("%s: %s is new exported API, which the next release would promise forever: "+
				"unexport it, move it to a package under an internal directory, or list it with a reason in apiExceptions "+
				"(internal/lint/api_test.go)", file.positions.Position(d.pos), name))
		}
		return true
	}
	for _, file := range files {
		if !file.importable() || file.generated || slices.Contains(publicPackages, file.dir) {
			continue
		}
		for _, d := range file.declarations() {
			if d.receiver != "" || !ast.IsExported(d.name) || isNew(file, d, d.name) {
				continue
			}
			owner := file.dir + "." + d.name
			if dir, name := file.resolve(d.target); isInternal(dir) {
				owner = dir + "." + name // an alias publishes the members of an internal type
			}
			for _, member := range members[owner] {
				isNew(file, d, d.name+"."+member)
			}
		}
	}
	for name := range exceptions {
		if !needed[name] {
			problems = append(problems, fmt.Sprintf("%s is released or gone: remove it from apiExceptions", name))
		}
	}
	return problems
}

// releasedNames returns the exported names of the released API, which the generated files in
// recordDir list. A key is "file.Name" or "file.Type.Member", where file is the package's directory
// with underscores for slashes.
func releasedNames(files []*goFile) map[string]bool {
	names := map[string]bool{}
	for _, file := range files {
		if file.dir != recordDir {
			continue
		}
		for _, decl := range file.syntax.Decls {
			uses, ok := decl.(*ast.FuncDecl)
			if !ok {
				continue
			}
			name := strings.TrimSuffix(path.Base(file.path), "go") + strings.TrimSpace(uses.Doc.Text())
			names[name] = true
			for node := range ast.Preorder(uses) {
				switch node := node.(type) {
				case *ast.SelectorExpr:
					if _, isPackage := node.X.(*ast.Ident); !isPackage {
						names[name+"."+node.Sel.Name] = true
					}
				case *ast.InterfaceType:
					for _, method := range fieldNames(node) {
						names[name+"."+method] = true
					}
				}
			}
		}
	}
	return names
}

// exportedMembers returns the exported fields and methods of each type, by "directory.Type".
func exportedMembers(files []*goFile) map[string][]string {
	members := map[string][]string{}
	for _, file := range files {
		if file.test() {
			continue
		}
		for _, d := range file.declarations() {
			owner, names := d.name, fieldNames(d.typ)
			if d.receiver != "" {
				owner, names = d.receiver, []string{d.name}
			}
			owner = file.dir + "." + owner
			members[owner] = append(members[owner], slices.DeleteFunc(names, func(name string) bool { return !ast.IsExported(name) })...)
		}
	}
	return members
}

// fieldNames returns the fields of a struct type or the explicit methods of an interface type.
func fieldNames(typ ast.Expr) (names []string) {
	var fields []*ast.Field
	switch typ := typ.(type) {
	case *ast.InterfaceType:
		fields = typ.Methods.List
	case *ast.StructType:
		fields = typ.Fields.List
		for _, field := range fields {
			if len(field.Names) == 0 {
				names = append(names, typeName(field.Type))
			}
		}
	}
	for _, field := range fields {
		for _, name := range field.Names {
			names = append(names, name.Name)
		}
	}
	return names
}

func TestLintReportsNewlyExportedNamesAndUnneededAllowlistEntries(t *testing.T) {
	files := parseSources(t, map[string]string{
		recordDir + "/a_b.go": `package programs
			// Old
			func _() { var _ *zap.Logger = &new(b.Old).Field; var _ interface{ Method() } = new(b.Old) }
			// Moved
			func _() { var _ = b.Moved.Method }`,
		"a/b/b.go": `package b
			import "` + module + `/a/internal/c"
			type Old struct { Field, Logger, hidden int; *sync.Mutex }
			func (*Old) Method() {}
			func (Old) Added() {}
			type Moved = c.Type
			func Func() {}
			const Needed, hidden = 1, 2
			func (hidden) Method() {}`,
		"a/b/b_test.go":     "package b; func TestX() {}",
		"a/b/b.pb.go":       "// Code generated by a tool. DO NOT EDIT.\npackage b; func Generated() {}",
		"a/internal/c/c.go": "package c; type Type interface { Method(); Leaked() }",
		"fresh/fresh.go":    "package fresh; var Var int",
		"embed/embed.go":    "package embed; func Func() {}",
		"cmd/x/main.go":     "package main; func Func() {}",
	})
	requireProblems(t, checkAPI(files, map[string]string{"a/b.Needed": "a reason", "a/b.Old": "a reason"}),
		"a/b.Old.Logger is new", "a/b.Old.Mutex is new", "a/b.Old.Added is new", "a/b.Moved.Leaked is new", "a/b.Func is new",
		"fresh.Var is new", "a/b.Old is released or gone")
}
