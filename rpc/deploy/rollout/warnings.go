package rollout

import (
	"cmp"
	"fmt"
	"path"
	"slices"

	"github.com/blixard/blixard/core/vmspec"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

func addOnce(list *[]string, format string, args ...any) {
	if line := fmt.Sprintf(format, args...); !slices.Contains(*list, line) {
		*list = append(*list, line)
	}
}

// networksOf returns the networks of the cluster that a spec joins. The spec may be nil.
func networksOf(spec *blixardv1.VMSpec) (names []string) {
	if spec != nil && len(spec.Interfaces) == 0 && spec.GetProcess() == nil && !spec.GetFlake().GetConfig().GetHasInterfaces() {
		return []string{vmspec.DefaultNetwork}
	}
	for _, i := range spec.GetInterfaces() {
		if i.GetUser() == nil && i.GetTap() == nil && i.GetNetwork() != "none" {
			names = append(names, cmp.Or(i.GetNetwork(), vmspec.DefaultNetwork))
		}
	}
	return names
}

// warnOfSharing reports what a VM shares with others outside its project, because a source may come from a stranger.
func (p *Plan) warnOfSharing(c *Change) {
	old := c.Before.GetSpec()
	service := c.group.Name
	use := func(kind, name string, annotations map[string]string, isNew bool) {
		if other := annotations[vmspec.ProjectAnnotation]; other != "" && other != p.Project.Name && isNew {
			addOnce(&p.Warnings, "%s gets the %s %s of the project %s.", service, kind, name, other)
		} else if !p.owns(annotations) {
			addOnce(&p.Notes, "%s uses the %s %s, which is not part of the project.", service, kind, name)
		}
	}
	for _, m := range c.Spec.Volumes {
		if v := named(p.cluster.Volumes, m.Volume); v != nil {
			use("volume", v.Name, v.Annotations, !mounts(old, v.Name))
		}
		was := find(old.GetVolumes(), func(o *blixardv1.VolumeMount) bool {
			return cmp.Or(o.MountPoint, o.Disk) == cmp.Or(m.MountPoint, m.Disk)
		})
		if was != nil && !was.ReadOnly && was.Volume != m.Volume {
			addOnce(&p.Warnings, "%s gets the volume %s in place of %s, which has its data.", c.Name, m.Volume, was.Volume)
		}
	}
	for _, m := range c.Spec.Secrets {
		if s := named(p.cluster.Secrets, m.Secret); s != nil {
			use("secret", s.Name, s.Annotations, !slices.ContainsFunc(old.GetSecrets(), func(o *blixardv1.SecretMount) bool { return o.Secret == s.Name }))
		}
	}
	joined := filter(networksOf(c.Spec), func(name string) bool { return !slices.Contains(networksOf(old), name) })
	for _, name := range networksOf(c.Spec) {
		if n := named(p.cluster.Networks, name); n != nil && (name != vmspec.DefaultNetwork || c.Spec.GetImage() != nil) {
			use("network", name, n.Annotations, slices.Contains(joined, name))
		}
	}
	label := path.Base(cmp.Or(c.Spec.Service, c.Name))
	for _, vm := range p.cluster.VMs {
		if vm.Name != label && path.Base(vm.Spec.Service) != label || IsMember(vm, p.Project.Name) || vm == c.Before {
			continue
		}
		if vm.Spec.Service == c.Spec.Service && !slices.Contains([]string{"", old.GetService()}, c.Spec.Service) {
			addOnce(&p.Warnings, "The VM %s is not part of the project, and gets requests for %s as one of its replicas.", vm.Name, service)
		} else if shared := find(joined, func(name string) bool { return slices.Contains(networksOf(vm.Spec), name) }); shared != "" {
			addOnce(&p.Warnings, "In the network %s, the name %s would belong to this project and to the VM %s.", shared, label, vm.Name)
		}
	}
}
