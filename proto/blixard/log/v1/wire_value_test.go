package logv1

import (
	"bytes"
	"math/rand/v2"
	"reflect"
	"testing"

	"google.golang.org/protobuf/proto"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

func TestCloneAndEqualMatchProto(t *testing.T) {
	testValue(t, &Command{})
	testValue(t, &Envelope{})
	testValue(t, &Response{})
	testValue(t, &VM{})
	testValue(t, &Node{})
}

func TestHasUnknownMatchesProto(t *testing.T) {
	r := rand.New(rand.NewPCG(5, 6))
	for range 2000 {
		spec := &blixardv1.VMSpec{}
		fillRandomly(r, spec.ProtoReflect(), 4)
		known := &blixardv1.VMSpec{}
		if err := (proto.UnmarshalOptions{DiscardUnknown: true}).Unmarshal(Encode(spec), known); err != nil {
			t.Fatal(err)
		}

		if known.HasUnknown() {
			t.Fatalf("HasUnknown is true for %v", known)
		}
		if want := !Equal(spec, known); spec.HasUnknown() != want {
			t.Fatalf("HasUnknown is not %t for %v", want, spec)
		}
	}
}

func testValue[M interface {
	Value[M]
	proto.Message
}](t *testing.T, empty M) {
	r := rand.New(rand.NewPCG(3, 4))
	for range 300 {
		m := Clone(empty)
		fillRandomly(r, m.ProtoReflect(), 4)
		before := Encode(m)
		c := Clone(m)
		if !proto.Equal(m, c) || !proto.Equal(m, Shallow(m)) || !Equal(m, c) {
			t.Fatalf("%v\nis copied as\n%v", m, c)
		}
		zeroEach(reflect.ValueOf(c), func() {
			if Equal(m, c) != proto.Equal(m, c) || Equal(c, m) != Equal(m, c) {
				t.Fatalf("Equal returns %t for\n%v\n%v", Equal(m, c), m, c)
			}
			if !bytes.Equal(Encode(m), before) {
				t.Fatalf("a change of the copy has changed the original: %v", m)
			}
		})
	}
}

// zeroEach clears each value that v can reach, one at a time, and calls check before it restores the value.
func zeroEach(v reflect.Value, check func()) {
	switch v.Kind() {
	case reflect.Pointer, reflect.Interface:
		if !v.IsNil() {
			zeroEach(v.Elem(), check)
		}
	case reflect.Struct:
		for i := range v.NumField() {
			if v.Field(i).CanSet() {
				zeroEach(v.Field(i), check)
			}
		}
	case reflect.Slice:
		if v.Len() > 0 {
			zeroEach(v.Index(v.Len()-1), check)
		}
	case reflect.Map:
		for _, key := range v.MapKeys() {
			was := v.MapIndex(key)
			v.SetMapIndex(key, reflect.Value{})
			check()
			v.SetMapIndex(key, was)
		}
	}
	if v.CanSet() && !v.IsZero() && v.Kind() != reflect.Struct && v.Kind() != reflect.Pointer {
		was := reflect.ValueOf(v.Interface())
		v.SetZero()
		check()
		v.Set(was)
	}
}
