// Command api prints the public API of the module in a folder, with a line for each thing that a program can use.
// To record an addition, run this in clients/go:
//
//	go -C t/api run . ../.. >api.txt
package main

import (
	"fmt"
	"go/importer"
	"go/token"
	"go/types"
	"io"
	"log"
	"os"
	"os/exec"
	"slices"
	"strings"
)

func main() {
	list := exec.Command("go", "-C", os.Args[1], "list", "-export", "-f", "{{.ImportPath}} {{.Export}}", "./...")
	list.Stderr = os.Stderr
	output, err := list.Output()
	if err != nil {
		log.Fatal(err)
	}

	var lines []string
	for row := range strings.Lines(string(output)) {
		path, file, _ := strings.Cut(strings.TrimSpace(row), " ")
		if strings.Contains(path+"/", "/internal/") {
			continue
		}
		open := func(string) (io.ReadCloser, error) { return os.Open(file) }
		pkg, err := importer.ForCompiler(token.NewFileSet(), "gc", open).Import(path)
		if err != nil {
			log.Fatal(err)
		}
		lines = append(lines, describePackage(pkg)...)
	}
	slices.Sort(lines)
	fmt.Println(strings.Join(lines, "\n"))
}

func text(t types.Type) string { return types.TypeString(t, (*types.Package).Name) }

func describePackage(pkg *types.Package) []string {
	lines := []string{pkg.Name() + " package " + pkg.Path()}
	for _, name := range pkg.Scope().Names() {
		if !token.IsExported(name) {
			continue
		}
		full := pkg.Name() + "." + name
		switch object := pkg.Scope().Lookup(name).(type) {
		case *types.TypeName:
			lines = append(lines, describeType(full, types.Unalias(object.Type()))...)
		case *types.Const:
			lines = append(lines, full+" const "+text(object.Type()))
		case *types.Var:
			lines = append(lines, full+" var "+text(object.Type()))
		default:
			lines = append(lines, full+" "+text(object.Type()))
		}
	}
	return lines
}

// describeType puts an interface on one line, because a further method breaks its implementations.
func describeType(name string, t types.Type) []string {
	head := name + " type " + text(t)
	lines := []string{head + " " + text(t.Underlying())}

	if structure, ok := t.Underlying().(*types.Struct); ok {
		lines = []string{head + " struct"}
		for field := range structure.Fields() {
			if field.Exported() {
				lines = append(lines, name+"."+field.Name()+" field "+text(field.Type()))
			}
		}
	}
	ofValue := types.NewMethodSet(t)
	for method := range types.NewMethodSet(types.NewPointer(t)).Methods() {
		kind := " method "
		if ofValue.Lookup(method.Obj().Pkg(), method.Obj().Name()) == nil {
			kind = " pointer method "
		}
		if method.Obj().Exported() {
			lines = append(lines, name+"."+method.Obj().Name()+kind+text(method.Type()))
		}
	}
	return lines
}
