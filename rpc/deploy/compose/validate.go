package compose

import (
	"cmp"
	"crypto/sha256"
	"math"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/vmspec"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/deploy/specfile"
	"github.com/blixard/blixard/rpc/resource"
)

// Validate returns the mistakes that a cluster would find in a project of any source without reading its state.
// The error is [specfile.Errors].
func Validate(project *specfile.Project) error {
	var list specfile.Errors
	check := func(r specfile.Resource, spec proto.Message) {
		if r.External {
			return
		}
		if refusal := resource.ValidateResource(r.Name, r.Labels, r.Annotations, spec); refusal != nil {
			field := strings.TrimPrefix(refusal.Field, "spec.")
			list.Add(r.Position, &specfile.Error{Message: field + ": " + refusal.Message, Advice: refusal.Advice})
		}
	}

	for _, s := range project.Services {
		check(specfile.Resource{Name: s.Name, Annotations: s.Annotations, Position: s.Position}, nil)
		const anyName = "a" // the plan chooses the names of the VMs
		if refusal := resource.ValidateVM(anyName, s.Labels, withPlaceholders(s)); refusal != nil {
			list.Add(s.Position, s.Locate(refusal))
		}
	}
	for _, v := range project.Volumes {
		spec := proto.CloneOf(v.Spec)
		spec.SizeBytes = cmp.Or(spec.SizeBytes, vmspec.DefaultSparseMiB<<20)
		check(v.Resource, spec)
	}
	for _, n := range project.Networks {
		check(n.Resource, n.Spec)
	}
	for _, s := range project.Secrets {
		check(s.Resource, &blixardv1.SecretSpec{Value: s.Value})
	}
	return list.Err()
}

// withPlaceholders returns a copy of a spec with valid values for the digests and ports that are chosen later.
func withPlaceholders(s *specfile.Service) *blixardv1.VMSpec {
	// The targets are parts of the original spec, so they are emptied again after it is copied.
	for _, ref := range s.References {
		if ref.Target.Digest == "" {
			ref.Target.Digest = strings.Repeat("0", 2*sha256.Size)
			ref.Target.SizeBytes = 1
			defer ref.Target.Reset()
		}
	}
	spec := proto.CloneOf(s.Spec)

	free := uint32(math.MaxUint16)
	for _, nic := range spec.Interfaces {
		for _, port := range nic.Ports {
			if port.HostPort == 0 && port.Count <= 1 {
				port.HostPort = free
				free--
			}
		}
	}
	return spec
}
