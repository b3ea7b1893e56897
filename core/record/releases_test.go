package record

import (
	"compress/gzip"
	"io"
	"os"
	"path/filepath"
	"testing"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protodesc"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
	"google.golang.org/protobuf/types/descriptorpb"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// The leader recognises what must wait for a cluster version only by its number.
func TestNewFieldsHaveNumbersOfTheNewClusterVersion(t *testing.T) {
	released := releasedSchemas(t)
	isReleased := func(d protoreflect.Descriptor) bool {
		for _, files := range released {
			if _, err := files.FindDescriptorByName(d.FullName()); err == nil {
				return true
			}
		}
		return false
	}

	// Inside a new message or enum, any number will do, because the field that leads to it is new.
	var releasedVersion uint32
	added := map[protoreflect.FullName]uint32{}
	check := func(parent, d protoreflect.Descriptor, version uint32) {
		if isReleased(d) {
			releasedVersion = max(releasedVersion, version)
		} else if isReleased(parent) {
			added[d.FullName()] = version
		}
	}

	seen := map[protoreflect.FullName]bool{}
	var visit func(protoreflect.MessageDescriptor)
	visit = func(message protoreflect.MessageDescriptor) {
		if message == nil || seen[message.FullName()] {
			return
		}
		seen[message.FullName()] = true

		for i := range message.Fields().Len() {
			field := message.Fields().Get(i)
			check(message, field, logv1.ClusterVersionOf(field.Number()))
			visit(field.Message())
			if enum := field.Enum(); enum != nil {
				for j := range enum.Values().Len() {
					value := enum.Values().Get(j)
					check(enum, value, logv1.ClusterVersionOf(value.Number()))
				}
			}
		}
	}

	protoregistry.GlobalFiles.RangeFilesByPackage("blixard.log.v1", func(file protoreflect.FileDescriptor) bool {
		for i := range file.Messages().Len() {
			visit(file.Messages().Get(i))
		}
		return true
	})
	if !seen["blixard.v1.VMSpec"] {
		t.Error("the test has not reached the spec of VMs")
	}

	for name, version := range added {
		if version != releasedVersion+1 || version != MaxClusterVersion {
			t.Errorf("%s is new, so MaxClusterVersion must be %d, and its number %[2]d000 to %[2]d999: see docs/dev/compatibility.md",
				name, releasedVersion+1)
		}
	}
}

func releasedSchemas(t *testing.T) (all []*protoregistry.Files) {
	t.Helper()
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}

	paths, err := filepath.Glob("../../testdata/releases/*/schemas.binpb.gz")
	check(err)
	for _, path := range paths {
		file, err := os.Open(path)
		check(err)
		t.Cleanup(func() { check(file.Close()) })
		unzipped, err := gzip.NewReader(file)
		check(err)
		data, err := io.ReadAll(unzipped)
		check(err)

		var set descriptorpb.FileDescriptorSet
		check(proto.Unmarshal(data, &set))
		files, err := protodesc.NewFiles(&set)
		check(err)
		all = append(all, files)
	}

	if len(all) == 0 {
		t.Fatal("testdata/releases has no release")
	}
	return all
}
