package record

import (
	"bytes"
	"testing"

	"google.golang.org/protobuf/proto"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

func processSpec(program string, vcpus uint32) *blixardv1.VMSpec {
	process := &blixardv1.Process{Argv: []string{program}}
	return &blixardv1.VMSpec{Vcpus: vcpus, Source: &blixardv1.VMSpec_Process{Process: process}}
}

func TestStoredVMHasEachSourceOnceAndDecodesToItself(t *testing.T) {
	const program = "/bin/written"
	for name, spec := range map[string]*blixardv1.VMSpec{
		"the same source":         processSpec(program, 2),
		"nothing but that source": processSpec(program, 0),
		"another source":          processSpec("/bin/resolved", 2),
		"no spec":                 nil,
	} {
		t.Run(name, func(t *testing.T) {
			vm := &logv1.VM{Name: "web", Uid: "1-7", Spec: spec, WrittenSpec: processSpec(program, 0), Run: true}
			encoded := EncodeVM(vm)
			if count := bytes.Count(encoded, []byte(program)); count != 1 {
				t.Errorf("the written source is stored %d times", count)
			}

			decoded := &logv1.VM{}
			if err := proto.Unmarshal(encoded, decoded); err != nil {
				t.Fatal(err)
			}
			if canonical := logv1.Encode(decoded); !bytes.Equal(encoded, canonical) { // the state's hash depends on the bytes
				t.Errorf("got the bytes %x, want %x", encoded, canonical)
			}

			ExpandVM(decoded)
			if !proto.Equal(decoded, vm) {
				t.Errorf("got %v, want %v", decoded, vm)
			}
		})
	}
}
