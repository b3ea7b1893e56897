package resource

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/encoding/prototext"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/known/durationpb"
	"pgregory.net/rapid"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/deploy/specfile/spectest"
)

// fillMessage sets all fields of a message, and the field of each oneof that choose returns.
func fillMessage(m protoreflect.Message, choose func(protoreflect.OneofDescriptor) protoreflect.FieldDescriptor) {
	scalar := func(f protoreflect.FieldDescriptor) protoreflect.Value {
		switch f.Kind() {
		case protoreflect.BoolKind:
			return protoreflect.ValueOfBool(true)
		case protoreflect.EnumKind:
			return protoreflect.ValueOfEnum(1)
		case protoreflect.StringKind:
			return protoreflect.ValueOfString(string(f.Name()))
		case protoreflect.Int32Kind:
			return protoreflect.ValueOfInt32(-7)
		case protoreflect.Uint32Kind:
			return protoreflect.ValueOfUint32(uint32(f.Number()))
		}
		return protoreflect.ValueOfUint64(uint64(f.Number()))
	}
	for i := range m.Descriptor().Fields().Len() {
		f := m.Descriptor().Fields().Get(i)
		switch o := f.ContainingOneof(); {
		case o != nil && choose(o) != f:
		case f.IsMap():
			m.Mutable(f).Map().Set(protoreflect.ValueOfString("key").MapKey(), protoreflect.ValueOfString("value"))
		case f.IsList() && f.Message() != nil:
			fillMessage(m.Mutable(f).List().AppendMutable().Message(), choose)
		case f.IsList():
			m.Mutable(f).List().Append(scalar(f))
		case f.Message() != nil:
			fillMessage(m.Mutable(f).Message(), choose)
		default:
			m.Set(f, scalar(f))
		}
	}
}

// Each field of a stored spec survives a round trip through the public API.
func TestSpecsAreConvertedWhole(t *testing.T) {
	for n := range 5 { // the most fields of a oneof
		spec := &logv1.VMSpec{}
		fillMessage(spec.ProtoReflect(), func(o protoreflect.OneofDescriptor) protoreflect.FieldDescriptor {
			return o.Fields().Get(n % o.Fields().Len())
		})
		spec.Labels = nil           // they are beside the spec
		spec.Volumes[0].Own = false // only the cluster sets it
		if spec.GetNixos() != nil {
			spec.Networks, spec.Shares = nil, nil // they are in nixos
			if d := spec.GetNixos().Volumes[0].GetData(); d != nil {
				d.MountPoint = "/data"
			}
		}
		got, err := SpecRecord(Spec(spec), false)
		if err != nil {
			t.Fatal(err)
		}
		if !proto.Equal(got, spec) {
			t.Errorf("the spec\n%v\nreturns as\n%v", prototext.Format(spec), prototext.Format(got))
		}
	}
}

// A spec of the API is rejected with the name of a field, or returns from its record unchanged.
func TestSpecsSurviveTheirRecords(t *testing.T) {
	accepted := map[string]int{} // by the kind of source
	rapid.Check(t, func(t *rapid.T) {
		for _, spec := range rapid.SliceOfN(spectest.Spec(), 30, 30).Draw(t, "specs") {
			record, err := SpecRecord(spec, false)
			if err != nil {
				if !strings.HasPrefix(err.Field, "spec.") {
					t.Fatalf("%v is rejected with %v", spec, err)
				}
				continue
			}
			accepted[fmt.Sprintf("%T", spec.Source)]++
			if spec.GetNixos() != nil { // the interfaces that NixOS does not configure are returned last
				rank := func(w *blixardv1.Interface) int {
					if w.GetTap() == nil && w.GetUser() == nil {
						return 1
					}
					return 0
				}
				slices.SortStableFunc(spec.Interfaces, func(a, b *blixardv1.Interface) int { return rank(a) - rank(b) })
			}
			for _, w := range spec.Interfaces {
				if named, ok := w.Kind.(*blixardv1.Interface_Network); ok && named.Network == "" {
					w.Kind = nil // both mean the default network
				}
			}
			if got := Spec(record); !proto.Equal(got, spec) {
				t.Fatalf("the spec\n%v\nreturns as\n%v", prototext.Format(spec), prototext.Format(got))
			}
		}
	})
	if kinds := publicSpec.Oneofs().ByName("source").Fields().Len(); len(accepted) != kinds+1 {
		t.Errorf("only these kinds were accepted: %v", accepted)
	}
}

func TestValidateVMUsesPublicNames(t *testing.T) {
	process := &blixardv1.VMSpec_Process{Process: &blixardv1.Process{Argv: []string{"/bin/true"}}}
	for field, vm := range map[string]*blixardv1.VM{
		"":                      {Name: "a", Spec: &blixardv1.VMSpec{Source: process}},
		"labels":                {Name: "a", Spec: &blixardv1.VMSpec{Source: process}, Labels: map[string]string{"a": "?"}},
		"spec.memory_bytes":     {Name: "a", Spec: &blixardv1.VMSpec{Source: process, MemoryBytes: mib}},
		"spec.image.size_bytes": {Name: "a", Spec: &blixardv1.VMSpec{Source: &blixardv1.VMSpec_Image{Image: &blixardv1.ContainerImage{SizeBytes: 1}}}},
	} {
		if err := ValidateVM(vm.Name, vm.Labels, vm.Spec); err.GetField() != field {
			t.Errorf("%v: got %v, want an error for %q", vm, err, field)
		}
	}
}

// The names of fields in errors exist in the public API.
func TestPublicPaths(t *testing.T) {
	for _, test := range [][2]string{
		{"name", "name"},
		{"spec", "spec"},
		{"spec.source", "spec.source"},
		{"spec.memory_mib", "spec.memory_bytes"},
		{"spec.networks[2].address", "spec.interfaces[2].address"},
		{"spec.health.interval_ms", "spec.health.interval"},
		{"spec.image.disks[0].size_mib", "spec.boot.disks[0].size_bytes"},
		{"spec.image.kernel.size", "spec.boot.kernel.size_bytes"},
		{"spec.size_mib", "spec.size_bytes"},
		{"size_mib", "size_bytes"},
		{"spec.container.size_mib", "spec.image.size_bytes"},
		{"spec.nixos.networks[1].tap.id", "spec.interfaces[1].tap.name"},
		{"spec.nixos.networks[1].user.mac", "spec.interfaces[1].mac"},
		{"spec.nixos.shares[1].source", "spec.shares[1].source"},
		{"spec.nixos.volumes[3].data.size_mib", "spec.nixos.disks[3].size_bytes"},
		{"spec.nixos.volumes[3]", "spec.nixos.disks[3]"},
		{"spec.require.zone", "spec.require.zone"},
	} {
		if got := PublicPath(test[0]); got != test[1] {
			t.Errorf("%s is %s, want %s", test[0], got, test[1])
		}
	}
}

func TestRecordPaths(t *testing.T) {
	for _, test := range []struct {
		path, want string
		nixos      bool
	}{
		{path: "*", want: "*"},
		{path: "memory_bytes", want: "memory_mib"},
		{path: "memoryBytes", want: "memory_mib"},
		{path: "health.interval", want: "health.interval_ms"},
		{path: "require.a.b", want: "require.a.b"},
		{path: "boot.disks", want: "image.disks"},
		{path: "image.env.a", want: "container.env.a"},
		{path: "interfaces", want: "networks"},
		{path: "interfaces", want: "nixos.networks", nixos: true},
		{path: "shares", want: "nixos.shares", nixos: true},
		{path: "nixos.disks", want: "nixos.volumes", nixos: true},
		{path: "memory_mib"},
		{path: "boot.disks.name"},
		{path: "lease.seconds"},
		{path: "vcpus.x"},
		{path: ""},
	} {
		if got, ok := RecordPath(test.path, test.nixos); got != test.want || ok != (test.want != "") {
			t.Errorf("%s (nixos: %t) is %q, %t; want %q", test.path, test.nixos, got, ok, test.want)
		}
	}
}

func TestSpecRecordRejectsUnconvertibleSpecs(t *testing.T) {
	nixos := &blixardv1.VMSpec_Nixos{Nixos: &blixardv1.Nixos{}}
	for _, test := range []struct {
		spec  *blixardv1.VMSpec
		field string
	}{
		{&blixardv1.VMSpec{MemoryBytes: 1000}, "spec.memory_bytes"},
		{&blixardv1.VMSpec{StopGrace: durationpb.New(-time.Second)}, "spec.stop_grace"},
		{&blixardv1.VMSpec{StopGrace: durationpb.New(0)}, "spec.stop_grace"},
		{&blixardv1.VMSpec{Health: &blixardv1.Health{Interval: durationpb.New(time.Microsecond)}}, "spec.health.interval"},
		{&blixardv1.VMSpec{Interfaces: []*blixardv1.Interface{{Kind: &blixardv1.Interface_Tap{Tap: &blixardv1.TapInterface{}}}}}, "spec.interfaces[0].tap"},
		{&blixardv1.VMSpec{Source: nixos, Interfaces: []*blixardv1.Interface{{Kind: &blixardv1.Interface_Tap{Tap: &blixardv1.TapInterface{}}, Address: "10.0.0.1"}}}, "spec.interfaces[0]"},
		{&blixardv1.VMSpec{Source: &blixardv1.VMSpec_Nixos{Nixos: &blixardv1.Nixos{Disks: []*blixardv1.NixosDisk{{SizeBytes: 1}}}}}, "spec.nixos.disks[0].size_bytes"},
	} {
		if _, err := SpecRecord(test.spec, false); err.GetField() != test.field || strings.TrimSpace(err.GetMessage()) == "" {
			t.Errorf("%v is refused with %v, want one for %s", test.spec, err, test.field)
		}
	}
}
