// Package spectest generates random specs for property tests.
//
// The generator reads the descriptors of the API, so it also sets each field that is added later.
package spectest

import (
	"math"
	"strings"
	"time"

	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/known/durationpb"
	"pgregory.net/rapid"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// Spec generates specs that have the right form, but rarely a meaning. Most sizes are whole MiB, and
// most durations are whole milliseconds.
func Spec() *rapid.Generator[*blixardv1.VMSpec] {
	return rapid.Custom(func(t *rapid.T) *blixardv1.VMSpec {
		spec := &blixardv1.VMSpec{}
		fill(t, spec.ProtoReflect())
		return spec
	})
}

// Text generates strings, of which many have a meaning in YAML.
func Text() *rapid.Generator[string] {
	pieces := rapid.SampledFrom([]string{
		"a", "/", "web", " ", "\n", "\t", "\r", "#", ":", "-", "'", `"`, `\`, "|", ">", "*", "&", "!", "%", "[", "{", ",", "?", "~", "---", "...", "<<",
		"null", "true", "no", "1.10", "010", "22:22", "2026-01-01", "x-", "ro", "é", "\u0085", "\u00a0", "\u2028", "\ufeff", "\x00", "😀",
	})
	join := func(s []string) string { return strings.Join(s, "") }
	joined := rapid.Map(rapid.SliceOfN(pieces, 0, 4), join)
	return rapid.OneOf(joined, rapid.String())
}

var text = Text()

func fill(t *rapid.T, m protoreflect.Message) {
	for i := range m.Descriptor().Fields().Len() {
		field := m.Descriptor().Fields().Get(i)
		name := string(field.Name())
		if !drawPresence(t, m, field) {
			continue
		}

		switch {
		case field.IsMap():
			entries := m.Mutable(field).Map()
			for range rapid.IntRange(1, 3).Draw(t, "entries of "+name) {
				key := drawValue(t, field.MapKey(), protoreflect.Value{})
				value := drawValue(t, field.MapValue(), entries.NewValue())
				entries.Set(key.MapKey(), value)
			}
		case field.IsList():
			list := m.Mutable(field).List()
			for range rapid.IntRange(1, 3).Draw(t, "length of "+name) {
				list.Append(drawValue(t, field, list.NewElement()))
			}
		default:
			m.Set(field, drawValue(t, field, m.NewField(field)))
		}
	}
}

// drawPresence decides whether a field is set. The last field of a oneof is about as likely as the first.
func drawPresence(t *rapid.T, m protoreflect.Message, field protoreflect.FieldDescriptor) bool {
	label := "has " + string(field.Name())
	oneof := field.ContainingOneof()
	if oneof == nil {
		return rapid.Bool().Draw(t, label)
	}
	if m.WhichOneof(oneof) != nil {
		return false
	}

	last := oneof.Fields().Get(oneof.Fields().Len() - 1)
	remaining := last.Index() - field.Index() + 1
	return rapid.IntRange(0, remaining).Draw(t, label) == remaining
}

func drawValue(t *rapid.T, field protoreflect.FieldDescriptor, empty protoreflect.Value) protoreflect.Value {
	name := string(field.Name())
	switch kind := field.Kind(); {
	case kind == protoreflect.MessageKind && field.Message().FullName() == "google.protobuf.Duration":
		nanoseconds := drawMultiple(t, name, uint64(time.Millisecond))
		d := time.Duration(min(nanoseconds, math.MaxInt64))
		return protoreflect.ValueOfMessage(durationpb.New(d).ProtoReflect())
	case kind == protoreflect.MessageKind:
		fill(t, empty.Message())
		return empty
	case kind == protoreflect.EnumKind:
		values := field.Enum().Values()
		index := rapid.IntRange(1, values.Len()-1).Draw(t, name) // without UNSPECIFIED
		return protoreflect.ValueOfEnum(values.Get(index).Number())
	case kind == protoreflect.StringKind:
		return protoreflect.ValueOfString(text.Draw(t, name))
	case kind == protoreflect.BoolKind:
		return protoreflect.ValueOfBool(true)
	case kind == protoreflect.Int32Kind:
		return protoreflect.ValueOfInt32(rapid.Int32().Draw(t, name))
	case kind == protoreflect.Uint32Kind:
		return protoreflect.ValueOfUint32(rapid.Uint32().Draw(t, name))
	case kind == protoreflect.Int64Kind:
		return protoreflect.ValueOfInt64(rapid.Int64().Draw(t, name))
	case kind == protoreflect.Uint64Kind:
		return protoreflect.ValueOfUint64(drawMultiple(t, name, 1<<20))
	}
	panic("spectest: " + string(field.FullName()) + " has an unsupported type")
}

// drawMultiple returns a multiple of a unit, and sometimes any number.
func drawMultiple(t *rapid.T, name string, unit uint64) uint64 {
	if rapid.IntRange(0, 30).Draw(t, "form of "+name) == 17 { // rapid prefers the ends of a range
		return rapid.Uint64().Draw(t, name)
	}
	return uint64(rapid.Uint32Min(1).Draw(t, name)) * unit
}
