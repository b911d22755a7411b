package inbox_test

import (
	"bytes"
	"cmp"
	"encoding/json"
	"go/ast"
	"go/importer"
	"go/parser"
	"go/token"
	"go/types"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"reflect"
	"strings"
	"testing"

	"github.com/jetboxhq/jetbox/inbox/internal/delivery"
)

func TestDelivery_EachFieldIsAssignedOnlyByItsOwner(t *testing.T) {
	t.Parallel()
	owners := map[string]string{}
	listOwners(reflect.TypeFor[delivery.Delivery](), "delivery", owners)
	fset, assigned := token.NewFileSet(), 0
	for _, p := range checkWorkerPackages(t, fset) {
		for _, target := range assignedExpressions(p.files) {
			for selector, ok := target.(*ast.SelectorExpr); ok; selector, ok = selector.X.(*ast.SelectorExpr) {
				owner := owners[fieldName(p.info.Selections[selector])]
				if owner == "" {
					continue
				}
				if assigned++; owner != p.name {
					t.Errorf("%s assigns %s, which only package %s may assign", fset.Position(target.Pos()), selector.Sel.Name, owner)
				}
				break
			}
		}
	}
	if assigned == 0 {
		t.Error("found no assignment to a field of Delivery")
	}
}

// listOwners adds the fields of a struct and of its embedded structs to owners, in the form of fieldName.
func listOwners(of reflect.Type, inherited string, owners map[string]string) {
	for field := range of.Fields() {
		owner := cmp.Or(field.Tag.Get("owner"), inherited)
		owners[of.PkgPath()+"."+of.Name()+"."+field.Name] = owner
		if field.Anonymous {
			listOwners(field.Type, owner, owners)
		}
	}
}

// fieldName returns the name of a selected field, qualified by the struct that declares it.
func fieldName(s *types.Selection) string {
	if s == nil || s.Kind() != types.FieldVal {
		return ""
	}
	var name string
	of := s.Recv()
	for _, i := range s.Index() {
		if pointer, ok := of.Underlying().(*types.Pointer); ok {
			of = pointer.Elem()
		}
		field := of.Underlying().(*types.Struct).Field(i)
		name, of = of.String()+"."+field.Name(), field.Type()
	}
	return name
}

func assignedExpressions(files []*ast.File) (targets []ast.Expr) {
	for _, file := range files {
		for node := range ast.Preorder(file) {
			switch statement := node.(type) {
			case *ast.AssignStmt:
				targets = append(targets, statement.Lhs...)
			case *ast.IncDecStmt:
				targets = append(targets, statement.X)
			}
		}
	}
	return targets
}

type checkedPackage struct {
	name  string
	files []*ast.File
	info  *types.Info
}

// checkWorkerPackages type-checks the packages that can import package delivery.
func checkWorkerPackages(t *testing.T, fset *token.FileSet) (checked []checkedPackage) {
	t.Helper()
	out, err := exec.CommandContext(t.Context(), "go", "list", "-export", "-deps", "-json=Name,ImportPath,Dir,Export,GoFiles", "./...").Output()
	if err != nil {
		t.Fatalf("go list: %v", err)
	}
	exports := map[string]string{}
	config := types.Config{Importer: importer.ForCompiler(fset, "gc", func(path string) (io.ReadCloser, error) { return os.Open(exports[path]) })}
	for list := json.NewDecoder(bytes.NewReader(out)); list.More(); { // a package is listed after its dependencies
		var listed struct {
			Name, ImportPath, Dir, Export string
			GoFiles                       []string
		}
		if err := list.Decode(&listed); err != nil {
			t.Fatal(err)
		}
		if exports[listed.ImportPath] = listed.Export; !strings.Contains(listed.ImportPath, "/jetbox/inbox") {
			continue
		}
		p := checkedPackage{name: listed.Name, info: &types.Info{Selections: map[*ast.SelectorExpr]*types.Selection{}}}
		for _, name := range listed.GoFiles {
			file, err := parser.ParseFile(fset, filepath.Join(listed.Dir, name), nil, parser.SkipObjectResolution)
			if err != nil {
				t.Fatal(err)
			}
			p.files = append(p.files, file)
		}
		if _, err := config.Check(listed.ImportPath, fset, p.files, p.info); err != nil {
			t.Fatal(err)
		}
		checked = append(checked, p)
	}
	return checked
}
