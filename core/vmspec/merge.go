package vmspec

import (
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// Merge returns a copy of spec with the named fields taken from change, such as vcpus or
// boot.disks. An empty list selects the fields that are set in change, and "*" selects all.
//
// replaces is true if a list or message was replaced as a whole, which could undo another client's
// addition.
func Merge(spec, change *blixardv1.VMSpec, fields []string) (merged *blixardv1.VMSpec, replaces bool, refusal *logv1.Error) {
	merged = proto.CloneOf(spec)
	if merged == nil {
		merged = &blixardv1.VMSpec{}
	}
	from := proto.CloneOf(change)
	if from == nil {
		from = &blixardv1.VMSpec{}
	}
	if len(fields) == 0 {
		return merged, mergeSet(merged.ProtoReflect(), from.ProtoReflect()), nil
	}

	for _, path := range fields {
		if path == "*" {
			continue
		}
		replacedWhole, exists := mergeField(merged.ProtoReflect(), from.ProtoReflect(), path)
		if !exists {
			return nil, false, text.Invalid("update_mask", text.MaskUnknown, path)
		}
		replaces = replaces || replacedWhole
	}

	if slices.Contains(fields, "*") {
		return from, true, nil
	}
	return merged, replaces, nil
}

// mergeSet copies the fields that are set in from. Maps are merged by key.
func mergeSet(to, from protoreflect.Message) (replaces bool) {
	fields := from.Descriptor().Fields()
	for i := range fields.Len() {
		field := fields.Get(i)
		if !from.Has(field) {
			continue
		}

		value := from.Get(field)
		isMessage := hasParts(field) && !field.IsList()
		switch {
		case field.IsMap():
			entries := to.Mutable(field).Map()
			value.Map().Range(func(key protoreflect.MapKey, entry protoreflect.Value) bool {
				entries.Set(key, entry)
				return true
			})
		case isMessage && to.Has(field):
			replacedPart := mergeSet(to.Mutable(field).Message(), value.Message())
			replaces = replaces || replacedPart
		default:
			to.Set(field, value)
			replaces = replaces || field.IsList()
		}
	}
	return replaces
}

// mergeField copies one field, or clears it if from does not set it. The results report whether a
// list or message was replaced, and whether the field exists.
func mergeField(to, from protoreflect.Message, path string) (replaces, exists bool) {
	name, rest, isNested := strings.Cut(path, ".")
	field := findField(to, name)
	if field == nil {
		return false, false
	}

	if !isNested {
		if from.Has(field) {
			to.Set(field, from.Get(field))
		} else {
			to.Clear(field)
		}
		return hasParts(field) || field.IsList(), true
	}

	switch {
	case rest == "":
		return false, false
	case field.IsMap():
		mergeEntry(to, from, field, rest)
		return false, true
	case field.IsList() || !hasParts(field):
		return false, false
	case !to.Has(field) && !from.Has(field):
		// There is nothing to remove. A scratch message checks the rest of the path, and leaves the field unset.
		return mergeField(to.NewField(field).Message(), from.Get(field).Message(), rest)
	}
	return mergeField(to.Mutable(field).Message(), from.Get(field).Message(), rest)
}

// findField returns the field with a name in Protobuf or in JSON, or nil.
func findField(m protoreflect.Message, name string) protoreflect.FieldDescriptor {
	fields := m.Descriptor().Fields()
	if field := fields.ByName(protoreflect.Name(name)); field != nil {
		return field
	}
	return fields.ByJSONName(name)
}

// mergeEntry copies one entry of a map, or removes it if from lacks it.
func mergeEntry(to, from protoreflect.Message, field protoreflect.FieldDescriptor, name string) {
	key := protoreflect.ValueOfString(name).MapKey()
	if value := from.Get(field).Map().Get(key); value.IsValid() {
		to.Mutable(field).Map().Set(key, value)
	} else if to.Has(field) {
		to.Mutable(field).Map().Clear(key)
	}
}

// hasParts reports whether a field is a message whose fields can change separately. A duration is a single value.
func hasParts(f protoreflect.FieldDescriptor) bool {
	return f.Message() != nil && f.Message().FullName() != "google.protobuf.Duration"
}
