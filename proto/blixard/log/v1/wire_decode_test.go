package logv1

import (
	"math/rand/v2"
	"slices"
	"testing"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/blixard/blixard/proto/wire"
)

func TestDecodeMatchesProto(t *testing.T) {
	r := rand.New(rand.NewPCG(5, 6))
	for _, mt := range messageTypes(t) {
		for range 30 {
			m := mt.New().Interface()
			fillRandomly(r, m.ProtoReflect(), 4)
			withUnknown := Encode(m)
			if err := (proto.UnmarshalOptions{DiscardUnknown: true}).Unmarshal(withUnknown, m); err != nil {
				t.Fatal(err)
			}
			b := Encode(m)
			if !wire.TryDecode(b, mt.New().Interface().(wire.Message)) {
				t.Fatalf("the generated code does not read %v", m)
			}
			damaged := append(slices.Clone(b), 0)
			damaged[r.IntN(len(damaged))] ^= 1 << r.IntN(8)
			for _, input := range [][]byte{b, withUnknown, slices.Concat(b, b), b[:r.IntN(len(b)+1)], damaged[:len(b)]} {
				compareDecoders(t, mt, input)
			}
		}
	}
}

func FuzzDecode(f *testing.F) {
	r := rand.New(rand.NewPCG(7, 8))
	mt := (&Envelope{}).ProtoReflect().Type()
	for range 20 {
		m := mt.New()
		fillRandomly(r, m, 3)
		f.Add(Encode(m.Interface()))
	}
	f.Fuzz(func(t *testing.T, b []byte) { compareDecoders(t, mt, b) })
}

func compareDecoders(t *testing.T, mt protoreflect.MessageType, b []byte) {
	got := mt.New().Interface()
	want := mt.New().Interface()
	input := slices.Clone(b)
	err := Decode(input, got)
	wantErr := proto.Unmarshal(b, want)
	clear(input)
	if (err == nil) != (wantErr == nil) || (err == nil && !proto.Equal(got, want)) {
		t.Fatalf("%x is decoded as %v (%v), and by proto as %v (%v)", b, got, err, want, wantErr)
	}
}
