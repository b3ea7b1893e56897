package eval

import (
	"encoding/json"
	"maps"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/reflect/protoreflect"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/testtier"
)

// declaredTypes lists each option as "PATH TYPE". In its lib, a type is a function from a path to such lines.
const declaredTypes = `with builtins; let
  plain = description: { inherit description; __functor = self: path: [ "${path} ${self.description}" ]; };
  integer = plain "integer";
  lib.mkOption = option: option.type;
  lib.types = {
    bool = plain "boolean";
    str = plain "string";
    strMatching = plain;
    port = integer;
    ints = { between = _: _: integer; u32 = integer; };
    enum = words: plain (toString (sort lessThan words));
    nullOr = type: type;
    listOf = type: path: type "${path}[]";
    attrsOf = type: path: type "${path}.*";
    submodule = { options }: path: [ "${path} submodule" ] ++ list "${path}." options;
  };
  list = prefix: options: concatMap (name: options.${name} (prefix + name)) (attrNames options);
in list "" (import ../modules/core/deploy-options.nix { inherit lib; })
  ++ list "networks.*." (import ../modules/core/network-options.nix { inherit lib; })`

// typesOf returns the lines of declaredTypes that a field of the API needs.
func typesOf(t *testing.T, path string, field protoreflect.FieldDescriptor) []string {
	if field.IsMap() {
		return typesOf(t, path+".*", field.MapValue())
	}
	if field.IsList() {
		path += "[]"
	}

	switch field.Kind() {
	case protoreflect.StringKind:
		return []string{path + " string"}
	case protoreflect.BoolKind:
		return []string{path + " boolean"}
	case protoreflect.Int32Kind, protoreflect.Uint32Kind, protoreflect.Uint64Kind:
		return []string{path + " integer"}
	case protoreflect.EnumKind:
		return []string{path + " " + strings.Join(slices.Sorted(maps.Keys(wordsOf(field.Enum()))), " ")}
	}

	message := field.Message()
	if message == nil {
		t.Fatalf("option.convert lacks the type %s of %s", field.Kind(), path)
	}
	if message.FullName() == durationType {
		return []string{path + " duration such as 5s or 1m30s"}
	}
	lines := []string{path + " submodule"}
	for _, name := range optionsOf(message) {
		lines = append(lines, typesOf(t, path+"."+name, message.Fields().ByJSONName(name))...)
	}
	return lines
}

func TestOptionTypesMatchAPI(t *testing.T) {
	cmd := exec.Command(testtier.Nix(t), "--extra-experimental-features", "nix-command", "--store", "dummy://",
		"eval", "--impure", "--json", "--expr", declaredTypes)
	cmd.Env = append(os.Environ(), "HOME="+t.TempDir())
	var stderr strings.Builder
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("%v\n%s", err, &stderr)
	}
	var declared []string
	if err := json.Unmarshal(out, &declared); err != nil {
		t.Fatal(err)
	}

	vmFields := new(blixardv1.FlakeVM).ProtoReflect().Descriptor().Fields()
	var wanted []string
	for _, name := range specOptions {
		wanted = append(wanted, typesOf(t, name, vmFields.ByName("spec").Message().Fields().ByJSONName(name))...)
	}
	for _, name := range vmOptions {
		field := vmFields.ByJSONName(name)
		if name == dependsOn {
			name += ".*"
			field = field.Message().Fields().ByName("condition")
		}
		wanted = append(wanted, typesOf(t, name, field)...)
	}

	network := new(blixardv1.NetworkDocument).ProtoReflect().Descriptor().Fields()
	for _, name := range documentOptions {
		wanted = append(wanted, typesOf(t, "networks.*."+name, network.ByJSONName(name))...)
	}
	wanted = append(wanted, typesOf(t, "networks.*", network.ByName("spec"))[1:]...) // the first line is that of the submodule

	for _, line := range wanted {
		if !slices.Contains(declared, line) {
			t.Errorf("the API has %q: declare it in deploy-options.nix or network-options.nix, or add it to refusedFields", line)
		}
	}
	for _, line := range declared {
		if !slices.Contains(wanted, line) {
			t.Errorf("the modules have %q, which options.go does not accept", line)
		}
	}
}
