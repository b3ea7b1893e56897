package main

// This file lists the JSON that commands print.

import (
	"cmp"
	"go/types"
	"maps"
	"reflect"
	"strings"
	"testing"

	"golang.org/x/tools/go/packages"
)

const cliPath = "github.com/blixard/blixard/cmd/blixard/cli/"

type goType struct{ pkg, name string }

// dockerOutputs has the types with Docker's fields, which templates use too. A type may move or get a new name, but
// the command is stored.
var dockerOutputs = map[string]goType{
	"blixard inspect":             {cliPath + "docker", "container"},
	"blixard image inspect":       {cliPath + "docker", "image"},
	"blixard volume inspect":      {cliPath + "docker", "volume"},
	"blixard ps --format":         {cliPath + "docker", "VMRow"},
	"blixard images --format":     {cliPath + "docker", "ImageRow"},
	"blixard system df --format":  {cliPath + "storage", "spaceRow"},
	"blixard compose ls --format": {cliPath + "projectcmd", "composeRow"},
}

// listJSON names only the message that a command prints, because 'buf breaking' guards the fields of messages.
// For each other output it lists the keys.
func listJSON(t *testing.T) names {
	keys := names{}
	for command, message := range printed {
		keys.add("blixard "+command+" -o json", "prints "+string(message.ProtoReflect().Descriptor().Name()))
	}

	outputs := maps.Clone(dockerOutputs)
	for command, value := range printedValues {
		typ := reflect.TypeOf(value)
		outputs["blixard "+command+" -o json"] = goType{typ.PkgPath(), typ.Name()}
	}

	scopes := loadScopes(t, outputs)
	for command, output := range outputs {
		declared := scopes[output.pkg].Lookup(output.name)
		if declared == nil {
			t.Fatalf("%s has no type %s: correct its line in dockerOutputs", output.pkg, output.name)
		}
		addFields(keys, command+" ", declared.Type().Underlying().(*types.Struct))
	}
	return keys
}

// loadScopes returns the declarations of the packages of some types, by their paths.
func loadScopes(t *testing.T, wanted map[string]goType) map[string]*types.Scope {
	t.Helper()
	var paths []string
	for _, typ := range wanted {
		paths = append(paths, typ.pkg)
	}

	// Only the syntax has the unexported types.
	loaded, err := packages.Load(&packages.Config{Mode: packages.NeedName | packages.NeedTypes | packages.NeedSyntax}, paths...)
	if err != nil {
		t.Fatal(err)
	}

	scopes := map[string]*types.Scope{}
	for _, pkg := range loaded {
		if len(pkg.Errors) > 0 {
			t.Fatalf("load %s: %v", pkg.PkgPath, pkg.Errors)
		}
		scopes[pkg.PkgPath] = pkg.Types.Scope()
	}
	return scopes
}

func addFields(keys names, path string, fields *types.Struct) {
	for i := range fields.NumFields() {
		field := fields.Field(i)
		name, options, _ := strings.Cut(reflect.StructTag(fields.Tag(i)).Get("json"), ",")
		embedded, isStruct := field.Type().Underlying().(*types.Struct)

		switch {
		case field.Embedded() && isStruct && name == "":
			addFields(keys, path, embedded)
		case field.Exported() && name != "-":
			key := path + "." + cmp.Or(name, field.Name())
			addValue(keys, key, field.Type())
			if !strings.Contains(options, "omit") {
				keys.add(key, "is always present")
			}
		}
	}
}

func addValue(keys names, path string, typ types.Type) {
	if typ.String() == "time.Time" {
		keys.add(path, "is time")
		return
	}

	switch underlying := typ.Underlying().(type) {
	case *types.Pointer:
		addValue(keys, path, underlying.Elem())
	case *types.Slice:
		keys.add(path, "is list")
		addValue(keys, path+"[]", underlying.Elem())
	case *types.Map:
		keys.add(path, "is map")
		addValue(keys, path+".*", underlying.Elem())
	case *types.Struct:
		keys.add(path, "is object")
		addFields(keys, path, underlying)
	case *types.Basic:
		if underlying.Info()&types.IsNumeric != 0 {
			keys.add(path, "is number")
		} else {
			keys.add(path, "is "+underlying.Name())
		}
	default:
		keys.add(path)
	}
}
