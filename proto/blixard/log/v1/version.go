package logv1

import (
	"slices"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protopath"
	"google.golang.org/protobuf/reflect/protorange"
	"google.golang.org/protobuf/reflect/protoreflect"
)

// numbersPerVersion divides the numbers of stored fields and enum values: those of cluster version 2 are 2000 to 2999,
// and so on. All lower numbers belong to version 1.
const numbersPerVersion = 1000

// ClusterVersionOf returns the cluster version that the number of a stored field or enum value belongs to.
func ClusterVersionOf[N protoreflect.FieldNumber | protoreflect.EnumNumber](number N) uint32 {
	return uint32(max(1, number/numbersPerVersion))
}

// FindNewerField returns the name of a field of m that is set, and needs a higher cluster version than the given one, for
// itself or for its enum value. needed is that higher version, or 0 if there is no such field.
func FindNewerField(m proto.Message, version uint32) (name string, needed uint32) {
	_ = protorange.Options{Stable: true}.Range(m.ProtoReflect(), func(values protopath.Values) error {
		last := values.Index(-1)
		field := lastField(values.Path)
		if field == nil {
			return nil
		}

		required := ClusterVersionOf(field.Number())
		if value, isEnum := last.Value.Interface().(protoreflect.EnumNumber); isEnum {
			required = max(required, ClusterVersionOf(value))
		}
		if required <= version {
			return nil
		}

		name = string(field.Name())
		needed = required
		return protorange.Terminate
	}, nil) // Range returns only the errors of this function
	return name, needed
}

// lastField returns the field that the value at a path belongs to, also as an element of a list or a map, or nil for the root.
func lastField(path protopath.Path) protoreflect.FieldDescriptor {
	for _, step := range slices.Backward(path) {
		if field := step.FieldDescriptor(); field != nil {
			return field
		}
	}
	return nil
}
