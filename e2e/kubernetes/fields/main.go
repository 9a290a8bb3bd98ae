// Prints the table with which Kelson decodes Kubernetes' built-in objects. It reads the struct tags in the sources of the
// k8s.io/api that go.mod selects, and compiles none of them. server/commands/src/backup/kubernetes/schema.rs describes the format.
//
//	go run -C e2e ./kubernetes/fields > server/commands/src/backup/kubernetes/fields.txt
package main

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"log"
	"maps"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

const meta = "k8s.io/apimachinery/pkg/apis/meta/v1"

// kube-apiserver stores no object in these groups and versions.
var unstored = regexp.MustCompile(`^(admission|apidiscovery|authentication|authorization|events|extensions|imagepolicy)/|^apps/v1beta`)

// The types whose JSON is not that of their fields. The decoder has a rule for each.
var special = map[string]string{
	meta + ".Time":      "time",
	meta + ".MicroTime": "microtime",
	meta + ".Duration":  "duration",
	meta + ".FieldsV1":  "json",
	"k8s.io/apimachinery/pkg/runtime.RawExtension":    "json",
	"k8s.io/apimachinery/pkg/api/resource.Quantity":   "quantity",
	"k8s.io/apimachinery/pkg/util/intstr.IntOrString": "intorstring",
}

var scalars = map[string]string{"string": "string", "bool": "bool", "int32": "int", "int64": "int"}

// A declaration is a type, and the import paths of its file by their names.
type declaration struct {
	definition ast.Expr
	imports    map[string]string
}

// A source is one parsed package.
type source struct {
	group, apiVersion string
	types             map[string]declaration
}

var (
	directories = map[string]string{}  // of each module
	sources     = map[string]*source{} // by import path
	messages    = map[string]string{}  // the fields of each message
)

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func goOutput(words ...string) string {
	command := exec.Command("go", words...)
	command.Stderr = os.Stderr
	return strings.TrimSpace(string(must(command.Output())))
}

func load(importPath string) *source {
	if known, ok := sources[importPath]; ok {
		return known
	}
	parts := strings.SplitN(importPath, "/", 3)
	loaded := &source{types: map[string]declaration{}}
	for _, name := range must(filepath.Glob(filepath.Join(directories[parts[0]+"/"+parts[1]], parts[2], "*.go"))) {
		if strings.HasSuffix(name, "_test.go") || strings.Contains(filepath.Base(name), "generated") {
			continue
		}
		file := must(parser.ParseFile(token.NewFileSet(), name, nil, parser.SkipObjectResolution))
		imports := map[string]string{}
		for _, spec := range file.Imports {
			imported := must(strconv.Unquote(spec.Path.Value))
			if spec.Name != nil {
				imports[spec.Name.Name] = imported
			} else {
				imports[path.Base(imported)] = imported
			}
		}
		for node := range ast.Preorder(file) {
			switch spec := node.(type) {
			case *ast.TypeSpec:
				loaded.types[spec.Name.Name] = declaration{spec.Type, imports}
			case *ast.ValueSpec:
				if spec.Names[0].Name == "GroupName" {
					loaded.group = must(strconv.Unquote(spec.Values[0].(*ast.BasicLit).Value))
				}
			}
		}
	}
	loaded.apiVersion = path.Join(loaded.group, path.Base(importPath))
	sources[importPath] = loaded
	return loaded
}

// typeOf returns the table's word for a type that the package importPath mentions.
func typeOf(importPath string, imports map[string]string, expression ast.Expr) string {
	switch node := expression.(type) {
	case *ast.StarExpr:
		return typeOf(importPath, imports, node.X)
	case *ast.MapType:
		return "{}" + typeOf(importPath, imports, node.Value)
	case *ast.ArrayType:
		if element, ok := node.Elt.(*ast.Ident); ok && element.Name == "byte" {
			return "bytes"
		}
		return "[]" + typeOf(importPath, imports, node.Elt)
	case *ast.SelectorExpr:
		return named(imports[node.X.(*ast.Ident).Name], node.Sel.Name)
	case *ast.Ident:
		if scalar, ok := scalars[node.Name]; ok {
			return scalar
		}
		return named(importPath, node.Name)
	}
	log.Fatalf("%s has a type of the form %T", importPath, expression)
	return ""
}

// named returns the table's word for a declared type, and adds the messages that it needs.
func named(importPath, name string) string {
	if word, ok := special[importPath+"."+name]; ok {
		return word
	}
	declared, ok := load(importPath).types[name]
	if !ok {
		log.Fatalf("%s does not declare %s", importPath, name)
	}
	structure, ok := declared.definition.(*ast.StructType)
	if !ok {
		return typeOf(importPath, declared.imports, declared.definition)
	}
	message := load(importPath).apiVersion + "." + name
	if _, ok := messages[message]; ok {
		return message
	}
	messages[message] = ""
	for _, field := range structure.Fields.List {
		if field.Tag == nil {
			continue
		}
		tag := reflect.StructTag(must(strconv.Unquote(field.Tag.Value)))
		protobuf, json := strings.Split(tag.Get("protobuf"), ","), strings.Split(tag.Get("json"), ",")
		if len(protobuf) < 2 {
			continue
		}
		word := typeOf(importPath, declared.imports, field.Type)
		_, isPointer := field.Type.(*ast.StarExpr)
		isStruct := strings.Contains(word, ".")
		if !isPointer && json[0] != "" && (slices.Contains(json, "omitzero") || slices.Contains(json, "omitempty") && !isStruct) {
			json[0] += "?"
		}
		messages[message] += fmt.Sprintf(" %s:%s:%s", protobuf[1], json[0], word)
	}
	return message
}

func plural(kind string) string {
	name := strings.ToLower(kind)
	switch {
	case name == "endpoints":
		return name
	case strings.HasSuffix(name, "s"):
		return name + "es"
	case strings.HasSuffix(name, "y"):
		return name[:len(name)-1] + "ies"
	}
	return name + "s"
}

func main() {
	for _, module := range []string{"k8s.io/api", "k8s.io/apimachinery"} {
		goOutput("mod", "download", module)
		directories[module] = goOutput("list", "-m", "-f", "{{.Dir}}", module)
	}
	resources := map[string]bool{}
	for _, file := range must(filepath.Glob(filepath.Join(directories["k8s.io/api"], "*", "*", "generated.proto"))) {
		directory := must(filepath.Rel(directories["k8s.io/api"], filepath.Dir(file)))
		if unstored.MatchString(directory) {
			continue
		}
		importPath := "k8s.io/api/" + directory
		loaded := load(importPath)
		for kind := range loaded.types {
			// Of the kinds without a list, kube-apiserver stores only this one.
			list, hasList := loaded.types[kind+"List"]
			if _, isStruct := list.definition.(*ast.StructType); hasList && isStruct || kind == "RangeAllocation" {
				named(importPath, kind)
				resources[strings.TrimSuffix(plural(kind)+"."+loaded.group, ".")] = true
			}
		}
	}
	fmt.Println("# Generated by e2e/kubernetes/fields from", goOutput("list", "-m", "k8s.io/api")+": do not edit.")
	fmt.Println(strings.Join(slices.Sorted(maps.Keys(resources)), " "))
	for _, message := range slices.Sorted(maps.Keys(messages)) {
		fmt.Println(message + messages[message])
	}
}
