package vmspec

import (
	"cmp"
	"slices"
	"strings"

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
	merged = logv1.Clone(spec)
	if merged == nil {
		merged = &blixardv1.VMSpec{}
	}
	from := logv1.Clone(change)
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
		whole, ok := mergeField(merged.ProtoReflect(), from.ProtoReflect(), path)
		if !ok {
			return nil, false, text.Invalid("update_mask", text.MaskUnknown, path)
		}
		replaces = replaces || whole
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
		f := fields.Get(i)
		switch {
		case !from.Has(f):
		case f.IsMap():
			entries := to.Mutable(f).Map()
			from.Get(f).Map().Range(func(k protoreflect.MapKey, v protoreflect.Value) bool {
				entries.Set(k, v)
				return true
			})
		case hasParts(f) && !f.IsList() && to.Has(f):
			replaces = mergeSet(to.Mutable(f).Message(), from.Get(f).Message()) || replaces
		default:
			to.Set(f, from.Get(f))
			replaces = replaces || f.IsList()
		}
	}
	return replaces
}

// mergeField copies one field, or clears it if from does not set it. The results report whether a
// list or message was replaced, and whether the field exists.
func mergeField(to, from protoreflect.Message, path string) (replaces, exists bool) {
	name, rest, more := strings.Cut(path, ".")
	fields := to.Descriptor().Fields()
	f := cmp.Or(fields.ByName(protoreflect.Name(name)), fields.ByJSONName(name))
	switch {
	case f == nil, more && rest == "":
		return false, false
	case !more && from.Has(f):
		to.Set(f, from.Get(f))
		return hasParts(f) || f.IsList(), true
	case !more:
		to.Clear(f)
		return hasParts(f) || f.IsList(), true
	case f.IsMap():
		key := protoreflect.ValueOfString(rest).MapKey()
		if v := from.Get(f).Map().Get(key); v.IsValid() {
			to.Mutable(f).Map().Set(key, v)
		} else if to.Has(f) {
			to.Mutable(f).Map().Clear(key)
		}
		return false, true
	case f.IsList() || !hasParts(f):
		return false, false
	case !to.Has(f) && !from.Has(f): // nothing to remove
		return mergeField(to.NewField(f).Message(), from.Get(f).Message(), rest)
	}
	return mergeField(to.Mutable(f).Message(), from.Get(f).Message(), rest)
}

// hasParts reports whether a field is a message whose fields can change separately. A duration is a single value.
func hasParts(f protoreflect.FieldDescriptor) bool {
	return f.Message() != nil && f.Message().FullName() != "google.protobuf.Duration"
}

// Annotations are for programs, so they may hold any text.
const (
	maxAnnotations = 64
	maxAnnotation  = 4 << 10
)

// The annotations of all that a deploy creates. Only admins may set them: see package access.
const (
	// ProjectAnnotation has the name of the project.
	ProjectAnnotation = "blixard/project"
	// RecordAnnotation has a rollout.Record as JSON.
	RecordAnnotation = "blixard/deploy"
)

// ValidateAnnotations checks the annotations of a resource.
func ValidateAnnotations(field string, annotations map[string]string) *logv1.Error {
	if n := len(annotations); n > maxAnnotations {
		return text.Invalid(field, text.TooManyAnnotations, n)
	}
	for _, k := range keysOf(annotations) {
		if err := ValidateLabels(field, map[string]string{k: ""}); err != nil {
			return err
		}
		if n := len(annotations[k]); n > maxAnnotation {
			return text.Invalid(field, text.AnnotationTooLong, k, n)
		}
	}
	return nil
}
