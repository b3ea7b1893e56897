package compose

import (
	"cmp"
	"crypto/sha256"
	"fmt"
	"math"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/deploy/rollout"
	"github.com/blixard/blixard/rpc/deploy/specfile"
	"github.com/blixard/blixard/rpc/resource"
)

// Validate returns the mistakes that a cluster would find in a project of any source without reading its state.
// The error is [specfile.Errors].
func Validate(project *specfile.Project) error {
	var list specfile.Errors
	isCompose := slices.ContainsFunc(project.Services, (*specfile.Service).IsFromCompose)
	check := func(r specfile.Resource, spec proto.Message) {
		if r.External {
			return
		}
		if refusal := resource.ValidateResource(r.Name, r.Labels, r.Annotations, spec); refusal != nil {
			field := strings.TrimPrefix(refusal.Field, "spec.")
			if isCompose {
				field = cmp.Or(keysOfResources[field], field)
			}
			list.Add(r.Position, &specfile.Error{Message: field + ": " + refusal.Message, Advice: refusal.Advice})
		}
	}

	for _, s := range project.Services {
		check(specfile.Resource{Name: s.Name, Annotations: s.Annotations, Position: s.Position}, nil)
		validateService(s, &list)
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

// keysOfResources has the keys of volumes, networks and secrets whose fields have other names.
var keysOfResources = map[string]string{
	"annotations": "labels",
	"size_bytes":  extension + ".size",
	"copies":      extension + ".copies",
	"backup":      extension + ".backup",
	"cidr":        "ipam.config.subnet",
	"gateway":     "ipam.config.gateway",
	"value":       "file",
}

// anyName stands for a name that is not checked. The plan chooses those of the VMs.
const anyName = "a"

// validateService adds the mistakes of a service. The cluster reports only the first one of a spec, so the wrong
// value of a compose file is removed, and the spec is checked again. A spec file has values that others require.
func validateService(s *specfile.Service, list *specfile.Errors) {
	for _, mount := range s.Mounts {
		image := &blixardv1.ContainerImage{Reference: anyName, Volumes: []string{mount.Target}}
		if refusal := resource.ValidateVM(anyName, nil, &blixardv1.VMSpec{Source: &blixardv1.VMSpec_Image{Image: image}}); refusal != nil {
			list.Add(mount.Position, &specfile.Error{Message: refusal.Message, Advice: refusal.Advice})
		}
	}

	spec := withPlaceholders(s)
	for {
		refusal := resource.ValidateVM(anyName, s.Labels, spec)
		awaitsEvaluation := refusal.GetMessageKey() == text.FlakeMissing.Name && spec.GetFlake().GetRef() != ""
		if refusal == nil || awaitsEvaluation {
			return
		}
		mistake := s.Locate(refusal)
		if !s.IsFromCompose() {
			list.Add(s.Position, mistake)
			return
		}

		before := proto.Clone(spec)
		item := removeField(spec.ProtoReflect(), refusal.Field)
		mistake.Position = s.KeyOf(refusal.Field, item)
		list.Add(s.Position, mistake)

		image := spec.GetImage()
		if image == nil || proto.Equal(spec, before) {
			return
		}
		image.Reference = cmp.Or(image.Reference, anyName)
	}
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
	for _, port := range rollout.PortsOf(spec) {
		if port.HostPort == 0 && port.Count <= 1 {
			port.HostPort = free
			free--
		}
	}

	// A service that mounts a volume several times becomes a pod, which allows that.
	for i, mount := range spec.Volumes {
		isRepeated := slices.ContainsFunc(spec.Volumes[:i], func(earlier *blixardv1.VolumeMount) bool { return earlier.Volume == mount.Volume })
		if isRepeated && s.IsFromCompose() {
			mount.Volume = fmt.Sprint(anyName, i)
		}
	}
	return spec
}
