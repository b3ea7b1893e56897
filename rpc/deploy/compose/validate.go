package compose

import (
	"cmp"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/vmspec"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/deploy/specfile"
	"github.com/blixard/blixard/rpc/resource"
)

// Validate returns the mistakes that a cluster would find in a project of any source without reading its state.
// The error is [specfile.Errors].
func Validate(f *specfile.Project) error {
	var list specfile.Errors
	check := func(r specfile.Resource, spec proto.Message) {
		if r.External {
			return
		}
		if e := resource.ValidateResource(r.Name, r.Labels, r.Annotations, spec); e != nil {
			list.Add(r.Position, &specfile.Error{Message: strings.TrimPrefix(e.Field, "spec.") + ": " + e.Message, Advice: e.Advice})
		}
	}
	for _, s := range f.Services {
		check(specfile.Resource{Name: s.Name, Annotations: s.Annotations, Position: s.Position}, nil)
		if e := resource.ValidateVM("a", s.Labels, withPlaceholders(s)); e != nil {
			list.Add(s.Position, s.Locate(e))
		}
	}
	for _, v := range f.Volumes {
		spec := proto.CloneOf(v.Spec)
		spec.SizeBytes = cmp.Or(spec.SizeBytes, vmspec.DefaultSparseMiB<<20)
		check(v.Resource, spec)
	}
	for _, n := range f.Networks {
		check(n.Resource, n.Spec)
	}
	for _, s := range f.Secrets {
		check(s.Resource, &blixardv1.SecretSpec{Value: s.Value})
	}
	return list.Err()
}

// withPlaceholders returns a copy of a spec with valid values for the digests and ports that are chosen later.
func withPlaceholders(s *specfile.Service) *blixardv1.VMSpec {
	for _, r := range s.References {
		if r.Target.Digest == "" {
			r.Target.Digest = strings.Repeat("0", 64)
			r.Target.SizeBytes = 1
			defer r.Target.Reset()
		}
	}
	spec := proto.CloneOf(s.Spec)
	free := uint32(65536)
	for _, i := range spec.Interfaces {
		for _, p := range i.Ports {
			if p.HostPort == 0 && p.Count <= 1 {
				free--
				p.HostPort = free
			}
		}
	}
	return spec
}
