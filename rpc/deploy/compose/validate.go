package compose

import (
	"cmp"
	"crypto/sha256"
	"fmt"
	"math"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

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
		if refusal == nil {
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

// SharedVolumes returns a mistake for each volume that one service of a compose file writes and another one mounts.
// Such services can be deployed, but not together.
func SharedVolumes(project *specfile.Project) (list specfile.Errors) {
	for _, volume := range project.Volumes {
		var users []string
		var writer specfile.Position
		for _, s := range project.Services {
			i := slices.IndexFunc(s.Spec.Volumes, func(m *blixardv1.VolumeMount) bool { return m.Volume == volume.Name })
			hasVMs := s.Replicas == nil || *s.Replicas > 0
			if i < 0 || !hasVMs || !s.IsFromCompose() {
				continue
			}
			users = append(users, s.Name)
			if mount := s.Spec.Volumes[i]; !mount.ReadOnly {
				writer = s.KeyOf("volumes", mount.MountPoint)
			}
		}

		if len(users) > 1 && writer.File != "" && !volume.PerReplica {
			list.Add(writer, &specfile.Error{
				Message: fmt.Sprintf("%s can't share the writable volume %s, because it is a disk", strings.Join(users, " and "), volume.Name),
				Advice:  rollout.SharedVolumeAdvice,
			})
		}
	}
	return list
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
