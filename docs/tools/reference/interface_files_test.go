package main

// This file lists what users write in their files: compose files, spec files and flakes.

import (
	"errors"
	"os/exec"
	"strings"
	"testing"

	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/rpc/deploy/compose"
	"github.com/blixard/blixard/rpc/deploy/specfile"
	"github.com/blixard/blixard/vmm/testtier"
)

// listComposeKeys lists the keys of x-blixard, and those of Compose that a deploy accepts.
func listComposeKeys(*testing.T) names {
	keys := names{}
	for _, group := range compose.Keys {
		if group.Support == compose.Refused {
			continue
		}

		for key := range strings.FieldsSeq(group.Keys) {
			// The parents count too, so that the table may replace a key by the keys below it.
			path := ""
			for step := range strings.SplitSeq(joinNonEmpty(".", group.Parent, key), ".") {
				path = joinNonEmpty(".", path, step)
				keys.add(path)
				if group.Support == compose.Supported {
					keys.add(path, "has an effect")
				}
			}
		}
	}
	return keys
}

// listSpecKeys begins each name with the kind of its document, as in vm.boot.kernel.
func listSpecKeys(*testing.T) names {
	keys := names{}
	for kind, document := range specfile.Documents() {
		keys.add(kind)
		addSpecKeys(keys, kind, document)
	}
	return keys
}

func addSpecKeys(keys names, path string, mapping protoreflect.MessageDescriptor) {
	for _, field := range specfile.Fields(mapping) {
		name := path + "." + field.Key
		value := field.FieldDescriptor
		takes := "takes "
		switch {
		case field.IsList():
			takes += "list of "
		case field.IsMap():
			takes += "map of "
			value = field.MapValue()
		}

		if field.Mapping != nil {
			keys.add(name, takes+"object")
			addSpecKeys(keys, name, field.Mapping)
		} else {
			keys.add(name, takes+field.Scalar)
		}
		if field.ShortForm != "" {
			keys.add(name, "has a short form")
		}
		if value.Enum() != nil {
			keys.add(name, acceptedWords(value.Enum())...)
		}
	}
}

// acceptedWords returns a fact for each value of an enum that the parser of spec files accepts by its usual word.
func acceptedWords(enum protoreflect.EnumDescriptor) (facts []string) {
	values := enum.Values()
	prefix := strings.TrimSuffix(string(values.Get(0).Name()), "UNSPECIFIED")
	for i := range values.Len() {
		word := output.KebabCase(string(values.Get(i).Name()), prefix)
		if _, err := specfile.ParseEnum("", enum, word); err == nil {
			facts = append(facts, "accepts "+word)
		}
	}
	return facts
}

// optionPrefixes has the path of each list in options.nix.
var optionPrefixes = map[string]string{
	"host":     "services.blixard.",
	"flake":    "blixard.",
	"vm":       "blixard.vms.NAME.",
	"profiles": "blixard.profiles.",
}

func listNixOptions(t *testing.T) names {
	options := names{}
	for set, prefix := range optionPrefixes {
		var declared []nixOption
		mustEvalNix(t, "options.nix", set, &declared)

		for _, option := range declared {
			name := prefix + option.Name
			for _, kind := range option.Accepts {
				options.add(name, "accepts "+kind)
			}
			if option.IsRequired {
				options.add(name, factRequired)
			}
		}
	}

	// These functions declare an option among the imports of a module, which options.nix does not evaluate.
	for file, source := range readTree(t, "nixflake/modules", ".nix") {
		for _, function := range []string{"mkRenamedOption", "mkAliasOption", "mkChangedOption", "mkMergedOption"} {
			if strings.Contains(string(source), function) {
				t.Errorf("nixflake/modules/%s keeps the old name of an option with %sModule", file, function)
			}
		}
	}
	return options
}

func listFlakeOutputs(t *testing.T) names {
	var paths []string
	mustEvalNix(t, "outputs.nix", "paths", &paths)

	outputs := names{}
	for _, path := range paths {
		outputs.add(path)
	}
	return outputs
}

func mustEvalNix(t *testing.T, file, attribute string, result any) {
	t.Helper()
	testtier.SkipIfQuick(t, "Nix, and downloads it")
	err := (&generator{root: root}).evalNix(file, attribute, result)
	skipWithoutNix(t, err)
	if err != nil {
		t.Fatal(err)
	}

	// Go's test cache does not notice the files that only Nix reads.
	readText(t, file)
	readText(t, root+"/flake.nix")
	readTree(t, "nixflake/modules", ".nix")
}

// skipWithoutNix skips a test if err reports that scripts/nix can't get Nix on this machine.
func skipWithoutNix(t *testing.T, err error) {
	t.Helper()
	const nixUnavailable = 3
	if exit, ok := errors.AsType[*exec.ExitError](err); ok && exit.ExitCode() == nixUnavailable {
		t.Skip(err)
	}
}
