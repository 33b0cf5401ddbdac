package overlay

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"path/filepath"
	"slices"
	"strings"
)

// Constant is an integer constant whose value an environment variable overrides.
type Constant struct {
	// Name is the constant as the package refers to it, such as "maxReply" or "other.MaxBytes".
	Name string
	// Type is the Go type of the expression that replaces each use of the constant. Where the
	// constant is compared with a variable, that variable's type is used instead.
	Type string
	// Variable names the environment variable. The constant keeps its value if that is unset or 0.
	Variable string
}

const overridesSource = `package %s

import (
	"os"
	"strconv"
)

var simOverrides = func() (values []int) {
	for _, name := range %#v {
		value, _ := strconv.Atoi(os.Getenv(name))
		values = append(values, value)
	}
	return values
}()

func simConstant[T ~int | ~int32 | ~int64 | ~uint32 | ~uint64 | ~float64](i int, original T) T {
	if simOverrides[i] != 0 {
		return T(simOverrides[i])
	}
	return original
}
`

// Override rewrites the package in dir so that it reads the given constants from environment
// variables when the program starts. Derived constants, such as 2*size or the length of an array,
// keep their values, and line numbers do not change. Override fails if the package does not use one
// of the constants.
func (o *Overlay) Override(dir string, constants []Constant) error {
	paths, err := filepath.Glob(filepath.Join(dir, "*.go"))
	if err != nil {
		return err
	}
	name, used := "", map[string]bool{}
	for _, path := range paths {
		if strings.HasSuffix(path, "_test.go") {
			continue
		}
		if name, err = o.overrideIn(path, constants, used); err != nil {
			return err
		}
	}
	var variables []string
	for _, c := range constants {
		if !used[c.Name] {
			return fmt.Errorf("%s does not use a constant %s", dir, c.Name)
		}
		variables = append(variables, c.Variable)
	}
	o.Add(filepath.Join(dir, "sim_overrides.go"), fmt.Sprintf(overridesSource, name, variables))
	return nil
}

// overrideIn rewrites each use of the constants in one file into a call of simConstant, and returns
// the file's package name.
func (o *Overlay) overrideIn(path string, constants []Constant, used map[string]bool) (string, error) {
	text, err := o.read(path)
	if err != nil {
		return "", err
	}
	file, err := parser.ParseFile(token.NewFileSet(), path, text, parser.SkipObjectResolution)
	if err != nil {
		return "", err
	}
	var edited strings.Builder
	copied, otherNames, comparedTo := 0, map[ast.Node]bool{}, map[ast.Node]string{}
	ast.Inspect(file, func(node ast.Node) bool {
		switch n := node.(type) {
		case *ast.GenDecl:
			return n.Tok == token.VAR
		case *ast.ArrayType:
			return false
		case *ast.FuncDecl:
			otherNames[n.Name] = true
			return true
		case *ast.BinaryExpr:
			if left := types.ExprString(n.X); n.Op.Precedence() == token.EQL.Precedence() && !strings.Contains(left, "(") {
				comparedTo[n.Y] = left
			}
			_, literal := n.X.(*ast.BasicLit)
			return !literal || n.Op != token.MUL
		case *ast.SelectorExpr:
			otherNames[n.Sel] = true
		case *ast.Ident:
		default:
			return true
		}
		from, to := int(node.Pos()-file.FileStart), int(node.End()-file.FileStart)
		i := slices.IndexFunc(constants, func(c Constant) bool { return c.Name == text[from:to] })
		if i < 0 || otherNames[node] {
			return true
		}
		typed := fmt.Sprintf("%s(%s)", constants[i].Type, constants[i].Name)
		if variable := comparedTo[node]; variable != "" {
			typed = fmt.Sprintf("0*(%s)+%s", variable, constants[i].Name)
		}
		fmt.Fprintf(&edited, "%ssimConstant(%d, %s)", text[copied:from], i, typed)
		copied, used[constants[i].Name] = to, true
		return false
	})
	if copied > 0 {
		o.Add(path, edited.String()+text[copied:])
	}
	return file.Name.Name, nil
}
