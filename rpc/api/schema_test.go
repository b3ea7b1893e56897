package api_test

import (
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
)

// All resources have the same fields, and all requests of a kind take the same ones.
func TestResourcesHaveOneShape(t *testing.T) {
	fields := func(m protoreflect.MessageDescriptor) (names []string) {
		for i := range m.Fields().Len() {
			names = append(names, string(m.Fields().Get(i).Name()))
		}
		return names
	}
	checked := 0
	unnamed := map[string]bool{"ClusterService": true, "DiskService": true, "SessionService": true, "BackupService": true, "AlertService": true, "IngressService": true} // what they manage has no name
	protoregistry.GlobalFiles.RangeFilesByPackage("blixard.v1", func(f protoreflect.FileDescriptor) bool {
		for i := range f.Services().Len() {
			if s := f.Services().Get(i).Name(); s == "AccessService" || s == "AddressService" { // users, tokens and addresses have no spec
				continue
			}
			methods := f.Services().Get(i).Methods()
			for j := range methods.Len() {
				m := methods.Get(j)
				name := string(m.Name())
				in := fields(m.Input())
				out := fields(m.Output())
				isUnnamed := unnamed[string(f.Services().Get(i).Name())] || slices.Contains([]string{"SetKernel", "GetCheckerImage", "GetProjectFiles"}, name)
				if isUnnamed && !slices.Contains(in, "name") {
					continue
				}
				var want []string
				switch verb := strings.TrimRight(name, "s"); {
				case strings.HasPrefix(verb, "List") && slices.Contains(in, "page_size"):
					want = []string{"page_size", "page_token"}
					if rest := out[len(out)-2:]; !slices.Equal(rest, []string{"next_page_token", "revision"}) {
						t.Errorf("%s returns %v", name, out)
					}
				case strings.HasPrefix(verb, "Get"):
					want = []string{"name", "stale"}
				case strings.HasPrefix(verb, "Create"):
					want = []string{"request_id", "name"}
				case strings.HasPrefix(verb, "Batch"):
					want = []string{"request_id", "requests"}
				case slices.Contains(in, "request_id"):
					want = []string{"request_id", "name", "uid", "revision"}
					if name == "NameImage" { // the name is what changes
						want = []string{"request_id", "uid", "revision", "name"}
					}
				}
				if len(in) < len(want) || !slices.Equal(in[:len(want)], want) {
					t.Errorf("%s begins with %v, want %v", name, in, want)
				}
				if shape := []string{"name", "uid", "labels", "annotations", "revision", "create_time", "spec"}; slices.Contains(out, "uid") {
					checked++
					if !slices.Equal(out[:len(shape)], shape) || !slices.Contains(out, "status") {
						t.Errorf("%s returns %v", name, out)
					}
				}
			}
		}
		return true
	})
	if checked < 30 {
		t.Errorf("only %d methods return a resource", checked)
	}
}

// Users must not depend on anything that changes with the log.
func TestPublicAPIImportsNothingInternal(t *testing.T) {
	protoregistry.GlobalFiles.RangeFilesByPackage("blixard.v1", func(f protoreflect.FileDescriptor) bool {
		for i := range f.Imports().Len() {
			if p := f.Imports().Get(i).Package(); p != "blixard.v1" && p != "google.protobuf" {
				t.Errorf("%s imports %s", f.Path(), p)
			}
		}
		return true
	})
}
