package logv1

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"testing"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	"github.com/blixard/blixard/proto/wire"
)

// messageTypes returns all message types that the log stores, and the others that have generated code.
func messageTypes(t testing.TB) (list []protoreflect.MessageType) {
	protoregistry.GlobalTypes.RangeMessages(func(mt protoreflect.MessageType) bool {
		d := mt.Descriptor()
		isStored := d.ParentFile().Package() == "blixard.log.v1" || d.ParentFile().Path() == "blixard/v1/spec.proto"
		_, isGenerated := mt.Zero().Interface().(wire.Message)
		if (isStored && !d.IsMapEntry()) || isGenerated {
			list = append(list, mt)
		}
		return true
	})
	if len(list) < 50 {
		t.Fatalf("only %d messages were found", len(list))
	}
	return list
}

// Encode returns the same bytes as package proto, for random messages of every type.
func TestEncodeMatchesProto(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 2))
	for _, mt := range messageTypes(t) {
		written := 0
		for range 100 {
			m := mt.New()
			fillRandomly(r, m, 5)
			want, err := proto.MarshalOptions{Deterministic: true}.Marshal(m.Interface())
			if err != nil {
				t.Fatal(err)
			}
			if _, ok := m.Interface().(wire.Message); !ok {
				t.Fatalf("%s has no code of its own", mt.Descriptor().FullName())
			}
			if got := Encode(m.Interface()); !bytes.Equal(got, want) {
				t.Fatalf("%v\nis encoded as\n%x\nand by proto as\n%x", m.Interface(), got, want)
			}
			if got, err := Append([]byte("before"), m.Interface()); err != nil || string(got) != "before"+string(want) {
				t.Fatalf("%v\nis appended as\n%x (%v)\nand encoded by proto as\n%x", m.Interface(), got, err, want)
			}
			written += len(want)
		}
		if written == 0 {
			t.Errorf("%s was always empty", mt.Descriptor().FullName())
		}
	}
}

func TestAppendReturnsErrorForInvalidUTF8(t *testing.T) {
	if _, err := Append(nil, &VM{Name: "\xff"}); err == nil {
		t.Error("a name that no program can decode was encoded")
	}
}

// fillRandomly sets about half of the fields, down to a depth.
func fillRandomly(r *rand.Rand, m protoreflect.Message, depth int) {
	fields := m.Descriptor().Fields()
	for i := range fields.Len() {
		f := fields.Get(i)
		switch {
		case r.IntN(2) == 0:
		case f.IsMap():
			for range r.IntN(5) {
				m.Mutable(f).Map().Set(randomScalar(r, f.MapKey()).MapKey(), randomScalar(r, f.MapValue()))
			}
		case f.Message() != nil && depth == 0:
		case f.IsList():
			list := m.Mutable(f).List()
			for range r.IntN(4) {
				if f.Message() != nil {
					fillRandomly(r, list.AppendMutable().Message(), depth-1)
				} else {
					list.Append(randomScalar(r, f))
				}
			}
		case f.Message() != nil:
			fillRandomly(r, m.Mutable(f).Message(), depth-1)
		default:
			m.Set(f, randomScalar(r, f))
		}
	}
	if r.IntN(8) == 0 { // an unknown field, as from a later release
		unknown := protowire.AppendTag(nil, 5000, protowire.VarintType)
		m.SetUnknown(protowire.AppendVarint(unknown, r.Uint64()))
	}
}

// randomScalar returns a value for a field. Numbers cover all varint lengths.
func randomScalar(r *rand.Rand, f protoreflect.FieldDescriptor) protoreflect.Value {
	n := r.Uint64() >> r.IntN(65)
	switch f.Kind() {
	case protoreflect.BoolKind:
		return protoreflect.ValueOfBool(n%2 == 1)
	case protoreflect.StringKind:
		return protoreflect.ValueOfString(fmt.Sprintf("%.*sö%d", r.IntN(200), bytes.Repeat([]byte("x"), 200), n%100))
	case protoreflect.BytesKind:
		return protoreflect.ValueOfBytes(bytes.Repeat([]byte{byte(n)}, r.IntN(300)))
	case protoreflect.Uint32Kind:
		return protoreflect.ValueOfUint32(uint32(n))
	case protoreflect.Uint64Kind:
		return protoreflect.ValueOfUint64(n)
	case protoreflect.Int32Kind:
		return protoreflect.ValueOfInt32(int32(n))
	case protoreflect.Int64Kind:
		return protoreflect.ValueOfInt64(int64(n))
	case protoreflect.EnumKind:
		return protoreflect.ValueOfEnum(protoreflect.EnumNumber(int32(n)))
	}
	panic(f.FullName())
}

// Package proto also rejects such a string.
func TestEncodePanicsOnInvalidUTF8(t *testing.T) {
	defer func() {
		if recover() == nil {
			t.Error("a string that is not UTF-8 was encoded")
		}
	}()
	Encode(&VM{Name: "\xff"})
}

func BenchmarkEncode(b *testing.B) {
	r := rand.New(rand.NewPCG(1, 2))
	m := &VM{}
	for proto.Size(m) < 400 || proto.Size(m) > 800 {
		m = &VM{}
		fillRandomly(r, m.ProtoReflect(), 3)
	}
	b.Run("wire", func(b *testing.B) {
		b.ReportAllocs()
		for b.Loop() {
			Encode(m)
		}
	})
	b.Run("proto", func(b *testing.B) {
		b.ReportAllocs()
		for b.Loop() {
			_, _ = proto.MarshalOptions{Deterministic: true}.Marshal(m)
		}
	})
}
