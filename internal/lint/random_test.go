package lint

import (
	"fmt"
	"go/ast"
	"go/types"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// mayBeUnseeded lists the test files and directories that may use the global random generator.
var mayBeUnseeded = []string{
	// These choose a seed, print it, and accept it for a replay.
	"internal/testutil", "tests/chaos/stress_test.go", "tests/demo/main.go",
	"tests/operator/game_test.go", "tests/simulation/run/main.go",
	// Concurrent test processes must try different ports.
	"internal/testutil",
	// Like Benchmark functions, these only generate load for measurements.
	"tests/bench", "tests/measure",
}

var (
	// seededName matches the types and constructors of math/rand. Its other names use the global
	// generator.
	seededName = regexp.MustCompile(`^(New.*|Rand|Source|Source64|PCG|ChaCha8|Zipf)$`)
	// unrepeatable matches expressions whose value differs between runs.
	unrepeatable = regexp.MustCompile(`\b(time\.Now|os\.Getpid)\(`)
)

func TestRandomTestsCanBeRepeated(t *testing.T) {
	for _, problem := range checkSeeds(goFiles(t)) {
		t.Error(problem)
	}
}

// checkSeeds reports unseeded randomness in tests and their helpers. It allows crypto/rand, which
// tests use for private keys and incompressible values.
func checkSeeds(files []*goFile) (problems []string) {
	for _, file := range files {
		testCode := file.test() || file.within("tests", "internal/testutil") || strings.HasSuffix(file.dir, "test")
		if !testCode || file.within(mayBeUnseeded...) || slices.Contains(mayBeUnseeded, file.path) {
			continue
		}
		for _, spec := range file.syntax.Imports {
			if !strings.HasPrefix(spec.Path.Value, `"math/rand`) {
				continue
			}
			rand := "rand"
			if spec.Name != nil {
				rand = spec.Name.Name
			}
			ast.Inspect(file.syntax, func(node ast.Node) bool {
				if isUnseeded(node, rand) {
					problems = append(problems, fmt.Sprintf("%s: a failure could not be repeated: use a generator with a fixed seed or testseed.New",
						file.positions.Position(node.Pos())))
					return false
				}
				function, ok := node.(*ast.FuncDecl)
				return !ok || !strings.HasPrefix(strings.ToLower(function.Name.Name), "bench")
			})
		}
	}
	return problems
}

// isUnseeded reports whether node uses the global generator, or takes a seed from the time or the
// process ID. rand is the file's name for math/rand.
func isUnseeded(node ast.Node, rand string) bool {
	varies := func(e ast.Expr) bool { return unrepeatable.MatchString(types.ExprString(e)) }
	isSeed := func(e ast.Expr) bool { return strings.HasSuffix(strings.ToLower(types.ExprString(e)), "seed") }
	switch node := node.(type) {
	case *ast.SelectorExpr:
		return types.ExprString(node.X) == rand && !seededName.MatchString(node.Sel.Name)
	case *ast.CallExpr:
		return strings.HasPrefix(types.ExprString(node.Fun), rand+".New") && slices.ContainsFunc(node.Args, varies)
	case *ast.AssignStmt:
		return isSeed(node.Lhs[0]) && varies(node.Rhs[0])
	case *ast.ValueSpec:
		return isSeed(node.Names[0]) && slices.ContainsFunc(node.Values, varies)
	}
	return false
}

func TestSeedCheckReportsGlobalGeneratorAndTimeSeeds(t *testing.T) {
	const source = `package a
import random "math/rand/v2"
func TestGlobal() { random.IntN(3) }
func TestTime() { random.New(random.NewPCG(uint64(time.Now().Unix()), 0)) }
func TestVariable() { seed := time.Now().UnixNano() }
var firstSeed = os.Getpid()
func TestFixed(*random.Rand) { random.New(random.NewPCG(1, 0)).IntN(3) }
func BenchmarkGlobal() { random.IntN(3) }`
	requireProblems(t, checkSeeds(parseSources(t, map[string]string{"a/a.go": source, "a/a_test.go": source})),
		"a_test.go:3:", "a_test.go:4:", "a_test.go:5:", "a_test.go:6:")
}
