package specfile

import (
	"maps"
	"testing"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protopath"
	"google.golang.org/protobuf/reflect/protorange"
	"google.golang.org/protobuf/reflect/protoreflect"
	"pgregory.net/rapid"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/deploy/specfile/spectest"
)

func TestReadAcceptsWhatMarshalWrites(t *testing.T) {
	schema := compileSchema(t)
	rapid.Check(t, func(t *rapid.T) {
		want := &VM{Name: "web", Labels: rapid.MapOf(spectest.Text(), spectest.Text()).Draw(t, "labels"), Spec: spectest.Spec().Draw(t, "spec")}
		file, err := want.Marshal()
		if err != nil {
			t.Fatal(err)
		}
		got, err := Read("web.yaml", file)
		if err != nil || len(got) != 1 || !proto.Equal(got[0].message(), want.message()) || len(got[0].References) > 0 {
			t.Fatalf("the file\n%s\nis read as %v, %v", file, got, err)
		}
		if err := validate(schema, file); err != nil {
			t.Fatalf("the schema rejects\n%s\n%v", file, err)
		}
	})
}

func TestRandomSpecsCoverEachField(t *testing.T) {
	seen := map[protoreflect.FieldDescriptor]bool{}
	for seed := range 1000 {
		_ = protorange.Range(spectest.Spec().Example(seed).ProtoReflect(), func(v protopath.Values) error {
			seen[v.Index(-1).Step.FieldDescriptor()] = true
			return nil
		})
	}
	for _, f := range allFields(document.Fields().ByName(specField).Message()) {
		if !seen[f] {
			t.Errorf("no spec has %s", f.FullName())
		}
	}
}

const written = `name: web
labels:
  "on": "1.10"
memory: 1536MiB
image: nginx:1.29
interfaces:
  - user: {}
    ports:
      - "8080:80"
      - 127.0.0.1:53:53/udp
      - '[::1]:1:2'
volumes:
  - data:ro
  - volume: logs
    mount_point: /var/log
restart_policy: on-failure
lease: 1h
stop_grace: 1m30s
`

func TestMarshalUsesUnitsWordsAndShortForms(t *testing.T) {
	if got, err := readOne(t, written).Marshal(); err != nil || string(got) != written {
		t.Errorf("got\n%s%v", got, err)
	}
}

func TestMarshalRejectsSpecsOfNewerVersions(t *testing.T) {
	unknown := &blixardv1.VMSpec{}
	unknown.ProtoReflect().SetUnknown([]byte{0xf8, 0x7f, 1})
	for _, spec := range []*blixardv1.VMSpec{unknown, {Hypervisor: 99}} {
		if got, err := (&VM{Name: "web", Spec: spec}).Marshal(); err == nil {
			t.Errorf("%v is written as\n%s", spec, got)
		}
	}
}

func TestFlattenShowsFieldOfNewerVersion(t *testing.T) {
	spec := readOne(t, "{name: a, image: nginx}").Spec
	without := Flatten(spec)

	const field2000 = "\x80\x7d\x01"
	spec.ProtoReflect().SetUnknown([]byte(field2000))
	if with := Flatten(spec); len(with) != len(without)+1 {
		t.Errorf("got %v, want one more entry than in %v", with, without)
	}
}

func TestFlatten(t *testing.T) {
	got := Flatten(readOne(t, "{name: a, memory: 2g, image: nginx, health: {agent: {}, interval: 60s}, require: {a: ''}, volumes: [data]}").Spec)
	want := map[string]string{"memory": "2GiB", "image.reference": "nginx", "health.agent": "{}", "health.interval": "1m", "require.a": `""`, "volumes[0].volume": "data"}
	if !maps.Equal(got, want) {
		t.Errorf("got %v", got)
	}
}
