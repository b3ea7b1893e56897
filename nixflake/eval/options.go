package eval

import (
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/known/durationpb"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// The options in modules/core/deploy-options.nix are fields of the API, under their JSON names. Nix checks their types only
// in a flake with Blixard's module, so this file checks them for all flakes. TestOptionTypesMatchAPI compares the two.

var (
	// specOptions are fields of VMSpec, and vmOptions fields of FlakeVM.
	specOptions = []string{
		"backup", "backupExclude", "backupSystem", "copies", "cpuModel", "domains", "health", "interfaces", "onHostLoss", "onLeaseEnd",
		"prebuild", "priority", "require", "restartPolicy", "scratchVolumes", "secrets",
	}
	vmOptions = []string{dependsOn, "failureAction", "replicas"}

	// refusedFields are no options, because the cluster refuses them in the VM of a flake.
	refusedFields = []protoreflect.FullName{"blixard.v1.Interface.tap", "blixard.v1.Interface.user", "blixard.v1.SecretMount.variable"}
)

const (
	// dependsOn has a condition for each name, where the API has a list.
	dependsOn    = "dependsOn"
	durationType = "google.protobuf.Duration"
)

// option is a value of a flake as Nix prints it in JSON, with its path of attributes. null stands for the default.
type option struct {
	path  string
	value any
}

func (o option) attribute(name string) option {
	set, _ := o.value.(map[string]any)
	return option{path: fmt.Sprintf("%s.%.80s", o.path, name), value: set[name]}
}

func (o option) attributeNames() ([]string, error) {
	set, isSet := o.value.(map[string]any)
	if !isSet {
		return nil, o.mustBe("an attribute set")
	}
	return slices.Sorted(maps.Keys(set)), nil
}

func (o option) mustBe(kind string) error {
	return &Error{What: "the option " + o.path + " must be " + kind, Next: "correct the flake"}
}

func (o option) unknown(known []string) *Error {
	err := &Error{What: "the option " + o.path + " does not exist", Next: "remove it"}
	if len(known) > 0 {
		err.Next = "use one of " + strings.Join(slices.Sorted(slices.Values(known)), ", ")
	}
	return err
}

// setOptions gives a VM the options of its entry in blixard.vms.
func setOptions(vm *blixardv1.FlakeVM, entry option) error {
	names, err := entry.attributeNames()
	if err != nil {
		return err
	}

	for _, name := range names {
		o := entry.attribute(name)
		target := vm.Spec.ProtoReflect()
		if slices.Contains(vmOptions, name) {
			target = vm.ProtoReflect()
		} else if !slices.Contains(specOptions, name) {
			refusal := o.unknown(slices.Concat(specOptions, vmOptions))
			refusal.Next += "; the options of the guest, such as memory, need Blixard's flake module"
			return refusal
		}
		if o.value == nil {
			continue
		}

		if name == dependsOn {
			err = o.setDependencies(vm)
		} else {
			err = o.setField(target, name)
		}
		if err != nil {
			return err
		}
		vm.Options = append(vm.Options, o.path)
	}
	return nil
}

func (o option) setDependencies(vm *blixardv1.FlakeVM) error {
	names, err := o.attributeNames()
	if err != nil {
		return err
	}
	for _, name := range names {
		dependency := &blixardv1.Dependency{Name: name}
		if err := o.attribute(name).setField(dependency.ProtoReflect(), "condition"); err != nil {
			return err
		}
		vm.DependsOn = append(vm.DependsOn, dependency)
	}
	return nil
}

// optionsOf returns the names of the options that stand for the fields of a message.
func optionsOf(message protoreflect.MessageDescriptor) (names []string) {
	for i := range message.Fields().Len() {
		if field := message.Fields().Get(i); !slices.Contains(refusedFields, field.FullName()) {
			names = append(names, field.JSONName())
		}
	}
	return names
}

// setMessage reads an attribute set into an empty message.
func (o option) setMessage(message protoreflect.Message) error {
	names, err := o.attributeNames()
	if err != nil {
		return err
	}

	known := optionsOf(message.Descriptor())
	for _, name := range names {
		inner := o.attribute(name)
		if !slices.Contains(known, name) {
			return inner.unknown(known)
		}
		if inner.value == nil {
			continue
		}
		if err := inner.setField(message, name); err != nil {
			return err
		}
	}
	return nil
}

// setField sets the field of a message that has a JSON name.
func (o option) setField(message protoreflect.Message, name string) error {
	field := message.Descriptor().Fields().ByJSONName(name)
	if oneof := field.ContainingOneof(); oneof != nil && message.WhichOneof(oneof) != nil {
		return &Error{What: "the option " + o.path + " can't be combined with " + message.WhichOneof(oneof).JSONName(), Next: "remove one of them"}
	}

	switch {
	case field.IsList():
		return o.setList(message.Mutable(field).List(), field)
	case field.IsMap():
		return o.setMap(message.Mutable(field).Map(), field.MapValue())
	}

	value, err := o.convert(field, message.NewField(field))
	if err != nil {
		return err
	}
	message.Set(field, value)
	return nil
}

func (o option) setList(list protoreflect.List, field protoreflect.FieldDescriptor) error {
	elements, isList := o.value.([]any)
	if !isList {
		return o.mustBe("a list")
	}
	for i, element := range elements {
		value, err := option{path: fmt.Sprintf("%s[%d]", o.path, i), value: element}.convert(field, list.NewElement())
		if err != nil {
			return err
		}
		list.Append(value)
	}
	return nil
}

func (o option) setMap(entries protoreflect.Map, field protoreflect.FieldDescriptor) error {
	names, err := o.attributeNames()
	if err != nil {
		return err
	}
	for _, name := range names {
		value, err := o.attribute(name).convert(field, entries.NewValue())
		if err != nil {
			return err
		}
		entries.Set(protoreflect.ValueOfString(name).MapKey(), value)
	}
	return nil
}

// convert returns the option as a single value of a field. empty is a new value of that type.
func (o option) convert(field protoreflect.FieldDescriptor, empty protoreflect.Value) (protoreflect.Value, error) {
	text, isString := o.value.(string)
	switch field.Kind() {
	case protoreflect.StringKind:
		if !isString {
			return empty, o.mustBe("a string")
		}
		return protoreflect.ValueOfString(text), nil
	case protoreflect.BoolKind:
		flag, isBool := o.value.(bool)
		if !isBool {
			return empty, o.mustBe("true or false")
		}
		return protoreflect.ValueOfBool(flag), nil
	case protoreflect.Int32Kind:
		n, err := o.integer(math.MinInt32, math.MaxInt32)
		return protoreflect.ValueOfInt32(int32(n)), err
	case protoreflect.Uint32Kind:
		n, err := o.integer(0, math.MaxUint32)
		return protoreflect.ValueOfUint32(uint32(n)), err
	case protoreflect.Uint64Kind:
		const largestExactFloat = 1<<53 - 1
		n, err := o.integer(0, largestExactFloat)
		return protoreflect.ValueOfUint64(uint64(n)), err
	case protoreflect.EnumKind:
		words := wordsOf(field.Enum())
		if words[text] == 0 {
			return empty, o.mustBe(`"` + strings.Join(slices.Sorted(maps.Keys(words)), `" or "`) + `"`)
		}
		return protoreflect.ValueOfEnum(words[text]), nil
	}

	if field.Message().FullName() != durationType {
		return empty, o.setMessage(empty.Message())
	}
	duration, err := time.ParseDuration(text)
	if err != nil {
		return empty, o.mustBe(`a duration such as "5s" or "1m30s"`)
	}
	return protoreflect.ValueOfMessage(durationpb.New(duration).ProtoReflect()), nil
}

func (o option) integer(least, most float64) (int64, error) {
	n, isNumber := o.value.(float64)
	switch {
	case !isNumber || n != math.Trunc(n):
		return 0, o.mustBe("an integer")
	case n < least:
		return 0, o.mustBe("larger")
	case n > most:
		return 0, o.mustBe("smaller")
	}
	return int64(n), nil
}

// wordsOf returns the values of an enum except the unspecified one. RESTART_POLICY_ON_FAILURE has the key on-failure.
func wordsOf(enum protoreflect.EnumDescriptor) map[string]protoreflect.EnumNumber {
	values := enum.Values()
	prefix := strings.TrimSuffix(string(values.Get(0).Name()), "UNSPECIFIED")

	words := map[string]protoreflect.EnumNumber{}
	for i := 1; i < values.Len(); i++ {
		name := strings.TrimPrefix(string(values.Get(i).Name()), prefix)
		words[strings.ToLower(strings.ReplaceAll(name, "_", "-"))] = values.Get(i).Number()
	}
	return words
}
